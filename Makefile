# Each goal is one command; the script that it calls says what it needs and does.
SHELL := /bin/bash
PYTHON ?= python3
ARGS ?=
T ?= policies_test
MINUTES ?= 10
CUTS ?= 65536

.PHONY: help setup demo test test-more cpp-test faults soak mutants test-brokers test-examples wheel test-wheel docs check format bench fuzz clean

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "make %-14s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

setup: ## install what is missing, make .venv, build
	@$(PYTHON) scripts/setup

demo: setup ## the main job on a SQLite file: 10,000 jobs from Python, run by C++, every result checked
	@.venv/bin/leveret demo $(ARGS)

test: ## what you need to trust a change, from nothing: some 10 minutes; STAGES="python cpp" runs some of it
	@$(PYTHON) scripts/test $(STAGES)

test-more: ## the rest, some 40 minutes: what takes long, breaks brokers or runs under sanitizers, and make check
	@$(PYTHON) scripts/test --more

cpp-test: ## one program of C++ tests, built for work: T=sqlite_test ARGS="--gtest_filter=sqlite.*"
	@CXX=$${CXX:-g++} cmake --preset dev >/dev/null && cmake --build --preset dev --target $(T) && build/dev/$(T) $(ARGS)

faults: ## break workers and brokers while jobs run: SQLite and RabbitMQ, about 2 minutes; ARGS="--seed 7"
	@$(PYTHON) scripts/setup --test
	@.venv/bin/python tests/faults/run.py $(ARGS)

soak: ## the same for MINUTES=10 on each broker; then RabbitMQ sessions cut after each of their first CUTS=65536 bytes
	@$(PYTHON) scripts/setup --test
	@.venv/bin/python tests/faults/run.py --seconds $$(( $(MINUTES) * 60 )) --every 0.1 $(ARGS)
	@CXX=$${CXX:-g++} cmake --preset release >/dev/null && cmake --build build/release --target rabbitmq_cuts_test
	@LEVERET_TEST_CUTS=$(CUTS) build/release/rabbitmq_cuts_test

mutants: ## faults planted in the product, one at a time: each must turn a test red; some 15 minutes
	@$(PYTHON) scripts/setup --test
	@scripts/mutants $(ARGS)

test-brokers: ## what needs a broker, and clusters, against the RabbitMQ of the other Debian release (root)
	@$(PYTHON) scripts/test_brokers $(STAGES)

test-examples: ## the examples for frameworks, against the real ones, from PyPI
	@$(PYTHON) scripts/test_examples $(ARGS)

wheel: ## source distribution and wheels for every supported Python, in dist/
	@$(PYTHON) scripts/make_wheel

test-wheel: ## the same, and each wheel used on a bare Debian (root)
	@$(PYTHON) scripts/test_wheel $(RELEASES)

docs: ## the guide as a site, in build/site
	@$(PYTHON) scripts/make_docs

check: ## formats, types, lints and house rules
	@$(PYTHON) scripts/setup --test
	@.venv/bin/python scripts/check

format: ## format Python and C++ in place
	@$(PYTHON) scripts/setup --test
	@.venv/bin/python scripts/check --format

bench: ## compare Leveret with other task queues and plain programs: some 30 minutes; ARGS="publish --rounds 3"
	@$(PYTHON) scripts/setup --test
	@.venv/bin/python benchmarks/suite.py $(ARGS)

fuzz: ## feed random bytes to the parsers: the codec, AMQP properties, SQLite files; ARGS="--seconds 600 rows"
	@$(PYTHON) scripts/setup --test
	@.venv/bin/python fuzz/run.py $(ARGS)

clean: ## remove what was built and .venv
	rm -rf --one-file-system build .venv .setup.lock .mypy_cache .ruff_cache .pytest_cache .hypothesis dist
	find . -name __pycache__ -not -path './.git/*' -prune -exec rm -rf {} +
