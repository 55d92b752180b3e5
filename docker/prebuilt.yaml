# `make image` copies this file to the root as docker-compose.override.yml, so that `up --build` takes the programs that it has
# built. Delete that copy to compile in Docker instead.
version: "3.4"

services:
  peer1: &prebuilt
    build: { target: prebuilt }
  peer2: *prebuilt
  peer3: *prebuilt
