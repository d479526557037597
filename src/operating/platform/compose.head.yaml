# Install or update with: sh update.sh
name: "{name}"
networks:
  nodes:
    ipam:
      config:
        - subnet: {subnet}
services:
