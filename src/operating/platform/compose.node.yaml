  {node}:
    image: {image}
    {source}
    labels:
      anabranch.revision: "{revision}"
      anabranch.stamp: "{stamp}"
    env_file:
      - path: ./environment
        required: false
    command: [node, /etc/anabranch/deployment.toml, {argument}]
    restart: always
    stop_grace_period: 20s{more}
    healthcheck:
      test: [CMD, bash, -c, 'exec 3<>/dev/tcp/127.0.0.1/9100 && printf "GET /ready?spare HTTP/1.0\r\n\r\n" >&3 && head -n 1 <&3 | grep -q " 200 "']
      interval: 10s
    networks:
      nodes:
        ipv4_address: {host}
    volumes:
      - {node}:/data
