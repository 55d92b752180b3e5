# Lets `docker-compose up --build` work here too.
version: "3.4"

services:
  peer1:
    extends: { file: docker/docker-compose.yaml, service: peer1 }
  peer2:
    extends: { file: docker/docker-compose.yaml, service: peer2 }
  peer3:
    extends: { file: docker/docker-compose.yaml, service: peer3 }

volumes:
  peer1:
  peer2:
  peer3:
