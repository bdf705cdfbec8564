# Every target creates .venv from $(PYTHON) and installs the versions in requirements.lock.
# ARGS is passed to the target's program. JOBS is the number of test processes; use 0 to run tests serially.

ifeq ($(OS),Windows_NT)
$(error these targets do not run on Windows; run them in WSL, which `wsl --install` sets up)
endif

SHELL := /bin/bash
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

PYTHON ?= python3
UV_VERSION := 0.14.1
VENV := .venv
BIN := $(VENV)/bin
LIBSQL := build/libsqlite3.so.0
STAMP := $(VENV)/.ready
UV := VIRTUAL_ENV="$(CURDIR)/$(VENV)" $(BIN)/uv

JOBS ?= auto
JUNIT = --junitxml="$(CURDIR)/build/junit/$@.xml"
PYTEST = $(BIN)/pytest --numprocesses=$(JOBS) --maxprocesses=8 --dist=worksteal --durations=10 $(JUNIT)
APT_INSTALL := apt-get install -o DPkg::Lock::Timeout=600 -y -qq
CLUSTER := PYTHONSAFEPATH= exec $(BIN)/python -m tools.cluster
PACKAGES := broker cli common dashboard handlers local manifests monitoring operations operator pods proto sdk
TYPED := $(wildcard $(PACKAGES) tools bench examples)
# These directories of tests/e2e, and the tests in the three lists below them, have their own targets.
# `make test` runs every other test.
SEPARATE_SUITES := behaviour celery dashboard dbos disk docs extras failover go images kubernetes local monitoring mysql node openapi outages platforms \
	postgres proxies release reverts s3 temporal
PROCESS_TESTS := $(addprefix tests/e2e/,processes cli fuzz grpc) tests/compatibility/test_suspended_handlers.py
RELEASED_DATA_TESTS := $(addprefix tests/compatibility/,test_data.py test_histories.py)
SLOW_TESTS := $(shell grep ^tests/ tests/slow.txt)
# Selects a suite's tests unless ARGS names others.
tests_in = -o testpaths="$(strip $1)"

export PYTHONSAFEPATH := 1
# Without cached bytecode, each process that a test starts would compile all of its imports again.
unexport PYTHONDONTWRITEBYTECODE
export UV_PYTHON_DOWNLOADS := never
# Use the system's root certificates where they exist, so that uv works behind a TLS proxy.
ifneq ($(wildcard /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt),)
export UV_SYSTEM_CERTS ?= true
endif

# An environment holds absolute paths, so one that was moved fails, and one that was copied runs the original's code.
INSTALLED_IN := $(shell cat $(STAMP) 2>/dev/null)
ifneq ($(or $(INSTALLED_IN),$(CURDIR)),$(CURDIR))
ifneq ($(MAKECMDGOALS),clean)
$(error $(VENV) was created in $(INSTALLED_IN); remedy: rm -r $(VENV))
endif
endif

# A heading such as "##@ suites: Title" names the target that lists the targets below it.
help suites:
	@awk -F ':.*## ' -v list=$@ -v width=$(if $(filter help,$@),9,25) ' \
		/^##@ / { is_listed = index($$0, "##@ " list ": ") == 1; if (is_listed) print substr($$0, length(list) + 7) } \
		is_listed && /^[a-z0-9-]+:.*## / { printf "  %-" width "s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ help: Everyday targets

run: $(STAMP) ## Start a broker and run sample jobs until Ctrl-C
	@PYTHONSAFEPATH= exec $(BIN)/python -m examples.hello

# One extra process keeps the cores busy while the real-process tests wait.
test-slow e2e-docs e2e-processes: JOBS = $(shell $(BIN)/python -c 'import os; print(getattr(os, "process_cpu_count", os.cpu_count)() + 1)')
# CI also runs the conformance tests on libSQL, which triples their time.
test: export ANVILMQ_TEST_DATABASES ?= memory
test: lint ## Run static checks and the quick unit tests
	@$(PYTEST) $(call tests_in,tests) $(addprefix --ignore=tests/e2e/,$(SEPARATE_SUITES)) \
		$(addprefix --ignore=,$(PROCESS_TESTS) $(RELEASED_DATA_TESTS) $(SLOW_TESTS)) $(ARGS)

unit: $(STAMP) ## Run the unit tests (ARGS=FILE or ARGS="-k receipt")
	@$(PYTEST) $(call tests_in,tests/unit) $(ARGS)

e2e: $(STAMP) ## Run the other tests of CI, with real servers and a cluster
	@BIN=$(BIN) tools/e2e.sh test-slow e2e-processes e2e-docs $(E2E_CONTAINERS) $(E2E_HOST) $(E2E_ALONE)

thorough: $(STAMP) ## Run the long tests, or some of their parts (PART=NAME)
	$(if $(ARGS),$(error make thorough does not take ARGS; select parts with PART=NAME, or pass ARGS to one suite))
	$(if $(PART)$(filter undefined,$(origin PART)),,$(error PART is empty; name a part, or omit PART to run all of them))
	@$(BIN)/python tools/thorough.py $(PART)

static: lint
lint: docs ## Check style, types, imports, the gRPC API and the manual
	@$(BIN)/ruff check
	@$(BIN)/ruff format --check
	@$(BIN)/mypy $(TYPED)
	@$(BIN)/lint-imports --no-logo
	@$(BIN)/buf lint
	@$(BIN)/buf breaking --against proto/baseline.binpb
	@$(BIN)/python tools/proto.py --check

docs: $(STAMP) ## Build the manual into build/docs and check its links
	@$(BIN)/python tools/manual.py

demo: cluster-prerequisites $(STAMP) ## Take a guided tour on a local kind cluster (needs Docker or Podman)
	@$(CLUSTER) demo

cluster: $(STAMP) ## Create or update a kind cluster (ARGS=down deletes it)
	@$(CLUSTER) $(or $(ARGS),up)

bench: $(STAMP) $(if $(shell command -v cargo),$(LIBSQL)) ## Run a benchmark (ARGS=--help)
	@PYTHONSAFEPATH= $(BIN)/python -m bench $(ARGS)

GENERATORS := proto crds manifest_schemas resource_reference broker_reference sdk_reference local_reference cli_reference
generate: $(STAMP) ## Update the generated code, manifests and reference pages
	@PYTHONSAFEPATH= $(BIN)/python -m tools.sql_functions
	@for generator in $(GENERATORS); do $(BIN)/python tools/$$generator.py || exit; done
	@PYTHONSAFEPATH= $(BIN)/python -m tests.unit.store.query_plans

lock: $(BIN)/uv ## Update requirements.lock (ARGS=--upgrade for newer versions)
	@$(UV) pip compile pyproject.toml --all-extras --group dev --universal --python-version 3.14 --generate-hashes \
		--no-header --no-emit-index-url --quiet --output-file requirements.lock $(ARGS)
	@echo uv==$(UV_VERSION) | $(UV) pip compile - --generate-hashes --no-header --no-annotate --quiet \
		--output-file images/build-requirements.lock
	@! grep -n '://' requirements.lock || { echo "error: requirements.lock must not contain URLs" >&2; exit 1; }

setup: $(STAMP) ## Create .venv

clean: ## Remove .venv, caches and build output
	@rm -rf $(VENV) build dist .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis
	@find $(PACKAGES) tests tools bench examples -name __pycache__ -prune -exec rm -rf {} + 2>/dev/null || true

suites: ## List the other test targets, and the release targets
parts: $(STAMP) ## List the parts of `make thorough`
	@$(BIN)/python tools/thorough.py --list

cluster-prerequisites: $(BIN)/python
	@PYTHONSAFEPATH= $(BIN)/python -m tools.cluster.prerequisites

$(BIN)/python:
	@"$(PYTHON)" -c 'import sys; sys.exit(sys.version_info < (3, 14))' 2>/dev/null \
		|| { echo "error: '$(PYTHON)' is not Python 3.14 or newer; select another interpreter: make PYTHON=python3.14" >&2; exit 1; }
	@if command -v uv >/dev/null; then exec "$(PYTHON)" -m venv --without-pip $(VENV); fi; \
	if ! "$(PYTHON)" -c 'import ensurepip' 2>/dev/null && [ "$$(id -u)" = 0 ] && command -v apt-get >/dev/null; then \
		echo "installing python3-venv" && apt-get update -qq && $(APT_INSTALL) python3-venv >/dev/null; fi; \
	"$(PYTHON)" -c 'import ensurepip' 2>/dev/null || { \
		echo "error: '$(PYTHON)' cannot create virtual environments; remedy: apt-get install python3-venv" >&2; exit 1; }; \
	"$(PYTHON)" -m venv $(VENV) || { rm -rf $(VENV); exit 1; }

# Reuse uv if it is already on the PATH.
$(BIN)/uv: $(BIN)/python
	@if uv="$$(command -v uv)"; then ln -sf "$$uv" $@; \
		else $(BIN)/python -m pip install --quiet --disable-pip-version-check uv==$(UV_VERSION); fi

$(STAMP): requirements.lock pyproject.toml | $(BIN)/uv
	@echo "Installing dependencies into $(VENV)"
	@$(UV) pip sync --quiet --require-hashes requirements.lock
	@$(UV) pip install --quiet --no-deps --no-build-isolation --editable .
	@echo "$(CURDIR)" > $@

include tools/suites.mk

.PHONY: $(shell grep -hoE '^[a-z0-9-]+:' $(MAKEFILE_LIST) | tr -d :)
