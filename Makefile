# One line a verb; `make` alone lists the usual ones. Nothing here is clever: logic lives in Rust.
# `make check` is what CI runs.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory
.PHONY: help more setup demo serve load doctor test bench scale static peers overload soak
.PHONY: sim chaos fuzz python django bridge
.PHONY: check coverage
.PHONY: format build built lint pytest docs examples quick instructions proto generated
.PHONY: programs test-others bridge-build bridge-test django-test contract pytest-versions

RINGWAY ?= cargo run --release --package ringway --
# What follows the verb: make serve ARGS="--shards 2"
ARGS ?=
# The simulator's seed: one alone, or how many from 1 on.
SEED ?=
SEEDS ?= $(if $(filter --year,$(ARGS)),2,100)
# How long a soak or chaos takes.
DURATION ?= 10m
# Inputs of each fuzz target.
RUNS ?= 1000000
# Whether the tests are built already, as in `make check`.
BUILT ?=
TARGET = $${CARGO_TARGET_DIR:-target}

help:
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 15

more: ## list the other verbs: single tests, measurements and releases
	@grep -hE '^[a-z0-9-]+:.*#- ' $(MAKEFILE_LIST) | sed -E 's/:.*#- /\t/' | expand -t 15

setup: #- install a C compiler and Python, if they are missing
	@scripts/setup.sh

demo: ## build, serve on loopback, drive it for ten seconds, report
	@scripts/setup.sh build
	@cargo run --profile demo --package ringway -- demo $(ARGS)

serve: ## serve queues on 127.0.0.1:7311: make serve ARGS="--shards 2"
	@$(RINGWAY) serve $(ARGS)

load: ## drive a running server: make load ARGS="--op put", or judge it: ARGS=--check
	@$(RINGWAY) load $(ARGS)

doctor: ## say what this host allows, and what to do about the rest
	@$(RINGWAY) doctor $(ARGS)

test: setup built $(if $(BUILT),,examples) ## the tests; ARGS=dead_letter chooses by name
	@scripts/tests.sh $(ARGS)

test-others: $(if $(BUILT),,programs go-build) built #- the tests that need other programs, or root
	@scripts/tests.sh others $(ARGS)

.PHONY: test-slow test-queue test-drivers
test-slow: built #- the tests in tests/slow.txt, such as those of split clusters
	@scripts/tests.sh $$(grep '^[^#]' tests/slow.txt)

test-queue: #- the tests of the queues alone, with their model
	cargo test --quiet --package ringway-queue $(ARGS)

# The contract of `World`, and planes and programs with faults and crashes.
ON_EPOLL = machine::linux:: embedded:: broken_off:: slow_reader:: descriptors:: data::killed:: \
  data::large:: data::levels:: cluster::failover:: tls:: demo:: idle:: in_flight:: one_port::
test-drivers: built #- some tests again: with epoll, and with the ring of Linux before 6.15
	@scripts/sandbox.py no-io-uring scripts/tests.sh $(or $(ARGS),$(ON_EPOLL))
	@scripts/sandbox.py no-iowait-flag scripts/tests.sh $(or $(ARGS),machine::linux:: idle::)

.PHONY: dist
dist: ## an archive, a Debian package and the Python wheel, in target/dist; ARCH=aarch64 for ARM
	@scripts/dist.sh

.PHONY: image release-check
image: #- the container image `ringway` from the static program, without a base image
	@scripts/image.sh

release-check: #- upgrades, packages and long tests, for hours: make release-check PARTS="old data"
	@tests/release-check/run.sh $(PARTS)

.PHONY: figures
figures: #- measure everything, and write docs/benchmarks.md and the figures of the README
	cargo build --release --quiet --package ringway --package ringway-bench
	@$${CARGO_TARGET_DIR:-target}/release/ringway-suite --page $(ARGS)

bench: ## measure Ringway beside the limits of this host: make bench ARGS="--only disk"
	cargo build --release --quiet --package ringway --package ringway-bench
	@$${CARGO_TARGET_DIR:-target}/release/ringway-suite $(ARGS)

.PHONY: criterion tune
criterion: #- time rings, queue and protocol alone: make criterion ARGS=rings
	cargo bench --package ringway-bench --bench parts -- $(ARGS)

.PHONY: fast-paths
fast-paths: #- what each fast path gains: make fast-paths ARGS="--only PutSeries"
	cargo build --profile demo --quiet --package ringway --package ringway-queue \
	  --features ringway-queue/trials
	@bench/fast_paths.py $(TARGET)/demo/ringway $(ARGS)

.PHONY: ageing
ageing: #- the memory of retries and history, and what stays of it: make ageing ARGS="--shards 12"
	cargo build --release --quiet --package ringway
	@bench/ageing.py $(TARGET)/release/ringway $(ARGS)

.PHONY: application
application: #- the CPU time of an application's jobs; ARGS=--bullmq for their rate beside BullMQ
	cargo build --release --quiet --package ringway --package ringway-bench
	@scripts/go.sh build -C bench/go -o "$$(realpath $(TARGET))/go-application" ./application
	@bench/application.py $(TARGET)/release/ringway --go $(TARGET)/go-application \
	  --rust $(TARGET)/release/ringway-application $(ARGS)

.PHONY: pauses
pauses: #- how long a split cluster pauses beside a failing host: make pauses ARGS="--only events"
	cargo build --release --quiet --package ringway
	@PYTHONPATH=clients/python/src bench/pauses.py $(TARGET)/release/ringway $(ARGS)

.PHONY: overview
overview: #- what an open web page costs a server with 100,000 queues
	cargo build --release --quiet --package ringway
	@bench/overview.py $(TARGET)/release/ringway $(ARGS)

.PHONY: versions
versions: #- CPU time of messages and starts beside another build: make versions ARGS=old/ringway
	cargo build --release --quiet --package ringway
	@bench/versions.py $(TARGET)/release/ringway $(ARGS)

tune: ## try 1 to N shards, and recommend --shards and --cpus: make tune ARGS="--batch 256"
	@$(RINGWAY) tune $(ARGS)

scale: #- `make tune` with its default load, through ringway-suite
	cargo build --release --quiet --package ringway --package ringway-bench
	@$${CARGO_TARGET_DIR:-target}/release/ringway-suite --scale $(ARGS)

static: #- the programs without shared libraries, for other hosts; ARCH=aarch64 for ARM
	@folder=$$(scripts/static.sh ringway ringway-bench); ls "$$folder"/ringway{,-suite}

peers: #- the same work on Redis, NATS, beanstalkd and RabbitMQ: make peers ARGS="--only synced"
	cargo build --release --quiet --package ringway --package ringway-bench
	@$${CARGO_TARGET_DIR:-target}/release/ringway-suite --peers $(ARGS)

overload: #- well-behaved clients beside misbehaving ones: make overload ARGS="--only storm"
	cargo build --release --quiet --package ringway --package ringway-bench
	@$${CARGO_TARGET_DIR:-target}/release/ringway-suite --overload $(ARGS)

soak: #- half of the server's rate for a while, and what grows meanwhile: make soak DURATION=1h
	@$(MAKE) overload ARGS="--soak $(DURATION) $(ARGS)"

sim: ## whole servers under a seed: make sim SEED=7, or SEEDS=1000
	cargo run --quiet --package ringway-simulator -- \
	  $(if $(SEED),--seed $(SEED),--seeds $(SEEDS)) $(ARGS)

chaos: ## real processes under faults, judged: make chaos DURATION=1h ARGS=--application
	cargo build --release --quiet --package ringway --package ringway-chaos
	@$(if $(filter --application,$(ARGS)),$(MAKE) go-build)
	@$(if $(filter --restarts%,$(ARGS)),scripts/contract.sh,\
	  $${CARGO_TARGET_DIR:-target}/release/ringway-chaos --duration $(DURATION)) \
	  $(if $(SEED),--seed $(SEED)) $(ARGS)

.PHONY: night
night: #- the tests with faults under many more seeds: make night ROWS="kills cuts" SEED=7
	@SEED=$(SEED) scripts/night.sh $(ROWS)

.PHONY: hosts
hosts: #- load and crashes on other kernels and on ARM, in QEMU: make hosts GUESTS="6.1 aarch64"
	@tests/hosts/run.sh $(GUESTS)

fuzz: #- search for bytes that break a parser: make fuzz RUNS=10000000
	@RUNS=$(RUNS) scripts/fuzz.sh

python: #- the Python client: its tests, types and lints; RINGWAY=PROGRAM tests with that one
	@RINGWAY="$(RINGWAY)" scripts/python.sh $(ARGS)

django: #- the backend for Django: its tests with PostgreSQL, and its types; needs Python 3.12
	@RINGWAY="$(RINGWAY)" scripts/django.sh $(ARGS)

.PHONY: go go-bench
go: #- the Go client: gofmt, go vet, its tests; RINGWAY=PROGRAM tests with that one
	@RINGWAY="$(RINGWAY)" scripts/go.sh $(ARGS)

go-bench: #- measure the Go client beside redigo and the Rust client
	cargo build --release --quiet --package ringway --package ringway-bench
	@RINGWAY=$(TARGET)/release/ringway scripts/go.sh bench $(ARGS)

bridge: #- the bridge to NATS and Kafka: its lints, and its tests with real servers
	@RINGWAY="$(RINGWAY)" scripts/bridge.sh $(ARGS)

.PHONY: k6
k6: #- test the scripts in scripts/k6 with the debug build; RINGWAY=PROGRAM tests with that one
	@scripts/k6.sh

.PHONY: options
options: #- write openapi.json, and what derives from the tables of options and operations
	WRITE_DERIVED=yes cargo test --quiet --package ringway-requests --test derived
	@$(MAKE) proto
	WRITE_DERIVED=yes cargo test --quiet --package ringway-gateway --lib http::openapi

proto: #- make Rust code of the .proto files again, after a change of one
	cargo run --quiet --locked --manifest-path proto/generate/Cargo.toml \
	  --target-dir $${CARGO_TARGET_DIR:-target}/generate
	cd proto && sha256sum ringway/v1/* generate/{Cargo.*,src/*} generated/* >generate/sums

coverage: #- which share of the lines the tests run; fails below 85 %
	@scripts/coverage.sh

check: ## all that CI runs, with the time of each step
	@scripts/check.sh

# The rest are steps of `make check`.

programs:
	@scripts/setup.sh others python bridge

format:
	cargo fmt --all --check
	cargo fmt --manifest-path tests/fuzz/guided/Cargo.toml --check
	cargo fmt --manifest-path proto/generate/Cargo.toml --check

lint:
	cargo clippy --workspace --all-targets --quiet -- -D warnings
	cargo clippy --package ringway-client --quiet -- -D warnings # without its features

docs:
	RUSTDOCFLAGS="-D warnings -A rustdoc::private-intra-doc-links" \
	  cargo doc --workspace --no-deps --quiet

# The examples in the documentation of the crates.
examples:
	cargo test --workspace --quiet --doc

# Installs Go, and compiles its standard library with the worker that `test-others` needs.
.PHONY: go-build go-test
go-build:
	@scripts/go.sh worker >/dev/null

go-test:
	@RINGWAY=$(TARGET)/debug/ringway scripts/go.sh

bridge-build:
	@scripts/bridge.sh build

bridge-test:
	@RINGWAY=$(TARGET)/debug/ringway scripts/bridge.sh

# The Python client with the program that the tests have built.
pytest:
	@RINGWAY=$(TARGET)/debug/ringway scripts/python.sh

pytest-versions:
	@RINGWAY=$(TARGET)/debug/ringway scripts/python-versions.sh

contract: built #- the same cases with the workers of all languages: make contract ARGS="-k go"
	@scripts/contract.sh $(ARGS)

django-test:
	@RINGWAY=$(TARGET)/debug/ringway scripts/django.sh

# Whether all parts have one version, and whether the generated code is that of the .proto files:
# `make proto` has written the sums of both.
generated:
	@scripts/version.sh --check
	@cd proto && sha256sum --check --quiet generate/sums || \
	  { echo "proto/ has changed since the code was generated: run make proto"; exit 1; }

# All tests and programs. For one package alone, cargo would choose other features and build
# everything again.
build:
	@if ! command -v cargo-nextest >/dev/null; then exec cargo test --workspace --no-run; fi; \
	  mkdir -p $(TARGET); \
	  cargo metadata --format-version 1 >$(TARGET)/packages.json; \
	  cargo nextest list --workspace --list-type binaries-only --message-format json \
	    $(if $(BUILT),--cargo-quiet) >$(TARGET)/tests.json

built: $(if $(BUILT),,build)

# Instructions of queues and protocol beside those of the last release, in bench/instructions.json.
# These are for x86-64 with CARGO_INCREMENTAL=0; other processors only print their counts.
UNCOMPARED = $(if $(filter x86_64,$(shell uname -m)),,--save --file $(TARGET)/instructions.json)
instructions: built
	@$${CARGO_TARGET_DIR:-target}/debug/ringway-instructions $(or $(ARGS),$(UNCOMPARED))

# The benchmarks with tiny inputs, so that they cannot rot.
quick: built
	@target=$${CARGO_TARGET_DIR:-target}; \
	  for table in "" --overload --scale; do \
	    $$target/debug/ringway-suite --quick $$table &>$$target/quick.txt || \
	    { cat $$target/quick.txt; exit 1; }; \
	  done
