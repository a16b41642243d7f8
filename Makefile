# Each target is one command. The script that it calls documents what it needs and does.
SHELL := /bin/bash
PYTHON ?= scripts/python
ARGS ?=
T ?= policies_test
MINUTES ?= 10
DAYS ?= 50
CUTS ?= 65536
# CMake and Ninja from pip, if scripts/setup had to install them.
export PATH := $(CURDIR)/.venv/build-tools:$(PATH)
# C++ tests start their servers with python3.
cpp-test soak: export PATH := $(CURDIR)/.venv/bin:$(PATH)

.PHONY: help setup demo demo-rabbitmq test test-more test-all test-longest test-threads test-shaken analyze cpp-test faults model soak mutants test-brokers test-postgresql test-hosts test-examples test-musl test-arm64 wheel test-wheel docs check format bench fuzz clean

##@ Get started

help: ## show this list
	@awk -F ':.*## ' '/^##@ /{printf "%s%s:\n", gap, substr($$0, 5); gap = "\n"} \
	  /^[a-z0-9-]+:.*## /{printf "  make %-16s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

setup: ## install missing packages, create .venv and build
	@$(PYTHON) scripts/setup

demo: setup ## send 10,000 jobs from Python through a SQLite file, run them in C++ and check every result
	@.venv/bin/leveret demo $(ARGS)

demo-rabbitmq: ## run the demo on a temporary RabbitMQ on loopback; installs the server if it is missing
	@$(PYTHON) scripts/setup --rabbitmq
	@exec .venv/bin/python scripts/demo_rabbitmq $(ARGS)

clean: ## remove build output, .venv and .python
	rm -rf --one-file-system build .venv .python .python.lock .setup.lock .mypy_cache .ruff_cache .pytest_cache .hypothesis dist
	find . -name __pycache__ -not -path './.git/*' -prune -exec rm -rf {} +

##@ Check a change

test: ## set up and run the main tests; STAGES="python cpp" runs only those stages
	@$(PYTHON) scripts/test $(STAGES)

cpp-test: ## run one C++ test program in a development build: T=sqlite_test ARGS="--gtest_filter=sqlite.*"
	@CXX=$${CXX:-g++} cmake --preset dev >/dev/null && cmake --build --preset dev --target $(T) && build/dev/$(T) $(ARGS)

check: ## check formatting, types, lints and project rules
	@$(PYTHON) scripts/setup --test
	@.venv/bin/python scripts/check

format: ## format Python and C++ in place
	@$(PYTHON) scripts/setup --test
	@.venv/bin/python scripts/check --format

test-more: ## run the rest of CI: the long tests, broker faults and make check
	@$(PYTHON) scripts/test more

##@ Search for rare faults

# The nightly workflow has the same list.
NIGHTLY = test-longest test-threads test-shaken analyze test-brokers test-postgresql test-hosts test-examples test-musl test-arm64 soak mutants fuzz docs

test-all: ## run CI's tests, then all that run at night; takes hours (needs root)
	@failed=; for target in test test-more $(NIGHTLY); do $(MAKE) $$target || failed="$$failed $$target"; done; \
	  [ -z "$$failed" ] || { echo "failed:$$failed"; exit 1; }

test-longest: ## run all C++ tests, at full size with the core as users get it and under AddressSanitizer, and the Python tests marked nightly
	@$(PYTHON) scripts/test cpp-all nightly asan

test-threads: ## run the C++ tests under ThreadSanitizer
	@$(PYTHON) scripts/test tsan

test-shaken: ## run make test while its processes are paused at random; STAGES="system-long" chooses other stages
	@$(PYTHON) scripts/setup --test
	@$(PYTHON) scripts/shake $(PYTHON) scripts/test $(STAGES)

analyze: ## run clang's static analyzer on the sources of the core that changed since its last run
	@$(PYTHON) scripts/setup --test
	@.venv/bin/python scripts/check clang-analyzer

faults: ## break workers and brokers while jobs run: SQLite, PostgreSQL and RabbitMQ, about 5 minutes; ARGS="--seed 7"
	@$(PYTHON) scripts/setup --test
	@.venv/bin/python tests/faults/run.py $(ARGS)

model: ## hold DAYS=50 new days of a site on each set-up against the rules of a job's life, without and with a deployment; ARGS="rabbitmq --seed 7"
	@$(PYTHON) scripts/setup --test
	@.venv/bin/python tests/faults/model.py --days $(DAYS) $(ARGS)
	@.venv/bin/python tests/faults/model.py --days $(DAYS) --deploy $(ARGS)

soak: ## run make model, faults for MINUTES=10 per broker, break workflows, then cut RabbitMQ sessions after each of their first CUTS=65536 bytes
	@$(MAKE) model ARGS=
	@.venv/bin/python tests/faults/run.py --seconds $$(( $(MINUTES) * 60 )) --every 0.1 --suspend 780 $(ARGS)
	@.venv/bin/python tests/faults/flow_run.py --seconds $$(( $(MINUTES) * 6 ))
	@CXX=$${CXX:-g++} cmake --preset release >/dev/null && cmake --build build/release --target rabbitmq_cuts_test
	@LEVERET_TEST_CUTS=$(CUTS) build/release/rabbitmq_cuts_test

mutants: ## insert bugs one at a time, and check that a test catches each: about an hour; ARGS=rule for those of the model test
	@$(PYTHON) scripts/setup --test
	@PATH=$(CURDIR)/.venv/bin:$$PATH scripts/mutants $(ARGS)

fuzz: ## feed random bytes to the parsers: the codec, AMQP properties, SQLite files, PostgreSQL URLs, HTTP; ARGS="--seconds 600 rows"
	@$(PYTHON) scripts/setup --fuzz
	@.venv/bin/python fuzz/run.py $(ARGS)

##@ Test other versions and systems

test-brokers: ## run the broker and cluster tests against the RabbitMQ of the other Debian release and of conda-forge (needs root and micromamba)
	@$(PYTHON) scripts/test_brokers $(STAGES)

test-postgresql: ## run the tests of PostgreSQL with version 14 and the newest (needs micromamba or conda)
	@$(PYTHON) scripts/setup --more
	@scripts/test_postgresql $(ARGS)

test-hosts: ## test the package, web servers and frozen time with the newest Python of conda-forge (needs micromamba or conda)
	@$(PYTHON) scripts/setup --test
	@scripts/test_hosts $(ARGS)

test-examples: ## test the framework examples against the real frameworks from PyPI
	@$(PYTHON) scripts/test_examples $(ARGS)

test-musl: ## build Python and Leveret against musl, as Alpine has it, and run the Python and system tests (needs root)
	@scripts/test_musl $(ARGS)

test-arm64: ## cross-build for ARM64, and run the demo and the C++ tests under qemu (needs root and micromamba)
	@scripts/test_arm64 $(ARGS)

##@ Prepare a release

wheel: ## build the source distribution and the wheel, in dist/
	@$(PYTHON) scripts/make_wheel

test-wheel: ## build the wheel and test it on a minimal Debian 12 and 13 (needs root)
	@$(PYTHON) scripts/test_wheel $(RELEASES)

docs: ## build the documentation site in build/site
	@$(PYTHON) scripts/make_docs

bench: ## compare Leveret with other task queues and plain programs: about three hours; ARGS="publish --rounds 3"
	@$(PYTHON) scripts/setup --test
	@.venv/bin/python benchmarks/suite.py $(ARGS)
