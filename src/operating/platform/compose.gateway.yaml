  gateway:
    image: {image}
    pull_policy: never
    labels:
      anabranch.revision: "{revision}"
      anabranch.stamp: "{stamp}"
    env_file:
      - path: ./environment
        required: false
    command: [gateway, /gateway/deployment.toml, --http, "0.0.0.0:{port}"]
    restart: always
    # Open requests get their responses first.
    stop_grace_period: 15s
    networks:
      - nodes
    ports:
      - "{published}:{port}"
    volumes:
      - ./gateway:/gateway:ro
