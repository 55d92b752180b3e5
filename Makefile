# Packages and containers. `make compose_up` needs Docker, docker-compose, the Rust toolchain and a C linker. It downloads no
# images.
COMPOSE := $(shell docker compose version >/dev/null 2>&1 && echo docker compose || echo docker-compose)

PROGRAMS ?= $(or $(CARGO_TARGET_DIR),target)/dist
ARCHITECTURE := $(shell uname -m)
PORTABLE := $(or $(CARGO_TARGET_DIR),target)/$(ARCHITECTURE)-unknown-linux-gnu/dist

.PHONY: programs portable packages site report coverage image compose_up compose_down

# Huge pages make rustc faster. z4 ignores this variable.
ifeq ($(shell uname),Linux)
programs portable: export MALLOC_CONF ?= thp:always,metadata_thp:always
endif

programs:
	cargo build --locked --profile dist -p z4 -p z4t -p z4-bench

## Builds z4 and z4t as we release them, so that they also run on Linux systems older than this one. Needs Python too.
portable:
	deploy/portable.sh build $(ARCHITECTURE) dist

## Makes everything that a release has in ./dist, and tries the packages. Needs Debian, Python and micromamba too.
packages: portable
	deploy/package.sh $(PORTABLE) dist

## Builds the guide as a site in ./dist/site. Needs mdbook.
site:
	mdbook build docs

## Prints the report card of docs/RELIABILITY.md. Needs root on Debian, and a C++ compiler for the fuzzer.
report: programs
	xtask/report-card.sh $(PROGRAMS)

## Prints how many lines of each crate the tests and a short simulation run. Needs llvm-cov or micromamba.
coverage:
	xtask/coverage.sh

## Builds the image z4:local with the programs of this checkout.
image: programs
	docker/build.sh $(PROGRAMS) z4:local
	cp docker/prebuilt.yaml docker-compose.override.yml

## Starts three hosts, peer1 to peer3, with gRPC on ports 6355, 6455 and 6555, and SQL on 3306, 3307 and 3308.
## peer1 forms a cluster; the others wait until they are added. They are not secured, and listen on 127.0.0.1 only.
compose_up: image
	$(COMPOSE) up -d
	timeout 60 sh -c 'until $(PROGRAMS)/z4t -t 127.0.0.1:6355 health >/dev/null 2>&1; do sleep 1; done'

## Removes the hosts and their data. To keep the data, use `docker-compose stop` and `docker-compose start`.
compose_down:
	$(COMPOSE) down -v
