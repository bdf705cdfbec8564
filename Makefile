# Every target sets itself up: .venv is made from $(PYTHON) and filled with exactly what requirements.lock names.
# WITHOUT=kubernetes leaves a rung of `make test` out (never in CI). ARGS goes to pytest (unit, e2e) or to the benchmark.

SHELL := /bin/bash
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

PYTHON ?= python3
UV_VERSION := 0.13.9
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.ready
UV := VIRTUAL_ENV="$(CURDIR)/$(VENV)" $(BIN)/uv

RUNGS := static unit e2e kubernetes
LEFT_OUT := $(filter $(WITHOUT),$(RUNGS))
CLUSTER := PYTHONSAFEPATH= $(BIN)/python -m tests.e2e.kubernetes.cluster
# Why no cluster can run here; empty if one can. Asked when it is wanted first, for .venv must be there, and only then.
NO_CLUSTER = $(eval NO_CLUSTER := $$(if $$(filter e2e kubernetes,$$(LEFT_OUT)),by WITHOUT,$$(shell $$(CLUSTER) check 2>&1)))$(NO_CLUSTER)
# Two processes: tests of a cluster move into its network, and threads that others have started would stay outside.
E2E = $(BIN)/pytest tests/e2e --ignore=tests/e2e/kubernetes
E2E_KUBERNETES = $(if $(NO_CLUSTER),true,$(BIN)/pytest tests/e2e/kubernetes)
# pytest ends with 5 when no test was chosen.
CHOSEN = $(if $(ARGS),$(ARGS) || [ $$? = 5 ])
TYPED := $(wildcard operator broker sdk proto scripts tools bench examples)

export PYTHONSAFEPATH := 1
export UV_PYTHON_DOWNLOADS := never
# The roots that this machine trusts, its proxy's among them, as pip does; uv's own where it has none.
ifneq ($(wildcard /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt),)
export UV_SYSTEM_CERTS ?= true
endif

.PHONY: help setup run test lint static unit e2e images cluster demo proto lock bench clean

help: ## list these targets
	@grep -hE '^[a-z0-9-]+:.*## ' $(firstword $(MAKEFILE_LIST)) | awk -F ':.*## ' '{ printf "  make %-7s %s\n", $$1, $$2 }'

run: $(STAMP) ## start a broker with the embedded store and take a sample job through it
	@PYTHONSAFEPATH= exec $(BIN)/python -m examples.hello

# Beside static and unit the cluster's binaries are built, at the lowest priority; what is missing then is built with all
# processors before real processes are tested. An hour with empty caches, twenty minutes with kept ones.
test: rungs ## everything that gates a change
	@set -em; $(if $(NO_CLUSTER),,$(CLUSTER) build --background & build=$$!; trap "kill -- -$$build 2>/dev/null || true" EXIT;) \
	$(if $(filter static,$(LEFT_OUT)),,$(MAKE) static;) \
	$(if $(filter unit,$(LEFT_OUT)),,echo "== unit"; $(BIN)/pytest tests/unit;) \
	$(if $(NO_CLUSTER),,kill -- -$$build 2>/dev/null || true; echo "== cluster"; $(CLUSTER) build;) \
	$(if $(filter e2e,$(LEFT_OUT)),,echo "== e2e"; $(E2E); $(E2E_KUBERNETES);)

lint: static ## the static rung alone: style, types, layers, contract, tree
	@echo "== tree" && $(BIN)/pytest -q tests/unit/repository

unit: $(STAMP) ## tests inside one process (ARGS="-k receipt")
	@$(BIN)/pytest tests/unit $(ARGS)

e2e: $(STAMP) ## tests of real processes, and of a real cluster where one can run (Linux, root, Go)
	@$(if $(NO_CLUSTER),echo "left out: kubernetes ($(NO_CLUSTER))",$(CLUSTER) build)
	@$(E2E) $(CHOSEN)
	@$(E2E_KUBERNETES) $(if $(NO_CLUSTER),,$(CHOSEN))

images: $(STAMP) ## build the images of operator, broker and worker (buildah; ARGS=--help)
	@$(BIN)/python scripts/images.py $(ARGS)

demo: $(STAMP) ## show a real cluster, the chart, a schedule and a worker at work, until Ctrl-C (Linux, root, Go)
	@PYTHONSAFEPATH= exec $(BIN)/python -m tests.e2e.kubernetes.demo

cluster: $(STAMP) ## bring up a cluster of this machine's own, for tests and trials (ARGS=down takes it away)
	@$(CLUSTER) $(or $(ARGS),up)

proto: $(STAMP) ## generate the code of the contract
	@$(BIN)/python scripts/proto.py

lock: $(BIN)/uv ## renew requirements.lock (ARGS=--upgrade for newer versions)
	@$(UV) pip compile pyproject.toml --all-extras --group dev --universal --python-version 3.11 --generate-hashes \
		--no-header --no-emit-index-url --quiet --output-file requirements.lock $(ARGS)
	@! grep -n '://' requirements.lock || { echo "error: requirements.lock names an address" >&2; exit 1; }

bench: $(STAMP) ## measure (ARGS=--help)
	@PYTHONSAFEPATH= $(BIN)/python -m bench $(ARGS)

clean: ## remove what was made, .venv included
	@rm -rf $(VENV) build dist .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis
	@find operator broker sdk proto tests scripts bench examples -name __pycache__ -prune -exec rm -rf {} + 2>/dev/null || true

setup: $(STAMP) ## make .venv

.PHONY: rungs
rungs: $(STAMP)
	@echo "rungs: $(filter-out $(LEFT_OUT) $(if $(NO_CLUSTER),kubernetes),$(RUNGS)); left out: $(or $(strip $(filter-out kubernetes,$(LEFT_OUT)) $(if $(NO_CLUSTER),kubernetes ($(NO_CLUSTER)))),none)"
	@if [ -n "$(LEFT_OUT)$(NO_CLUSTER)" ] && [ "$$CI" = true ]; then echo "error: CI leaves no rung out" >&2; exit 1; fi

static: $(STAMP)
	@echo "== static"
	@$(BIN)/ruff check
	@$(BIN)/ruff format --check
	@$(BIN)/mypy $(TYPED)
	@$(BIN)/lint-imports --no-logo
	@$(BIN)/buf lint
	@$(BIN)/buf breaking --against proto/baseline.binpb
	@$(BIN)/python scripts/proto.py --check

$(BIN)/python:
	@"$(PYTHON)" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null \
		|| { echo "error: '$(PYTHON)' is not Python 3.11 or newer; name one that is: make PYTHON=python3.12 …" >&2; exit 1; }
	@if command -v uv >/dev/null; then exec "$(PYTHON)" -m venv --without-pip $(VENV); fi; \
	if ! "$(PYTHON)" -c 'import ensurepip' 2>/dev/null && [ "$$(id -u)" = 0 ] && command -v apt-get >/dev/null; then \
		echo "installing python3-venv" && apt-get update -qq && apt-get install -y -qq python3-venv >/dev/null; fi; \
	"$(PYTHON)" -c 'import ensurepip' 2>/dev/null || { \
		echo "error: '$(PYTHON)' cannot make environments; remedy: apt-get install python3-venv" >&2; exit 1; }; \
	"$(PYTHON)" -m venv $(VENV) || { rm -rf $(VENV); exit 1; }

# A uv on the PATH serves as well: then a link stands here.
$(BIN)/uv: $(BIN)/python
	@if uv="$$(command -v uv)"; then ln -sf "$$uv" $@; \
		else $(BIN)/python -m pip install --quiet --disable-pip-version-check uv==$(UV_VERSION); fi

$(STAMP): requirements.lock pyproject.toml | $(BIN)/uv
	@echo "installing what requirements.lock names into $(VENV)"
	@$(UV) pip sync --quiet --require-hashes requirements.lock
	@$(UV) pip install --quiet --no-deps --no-build-isolation --editable .
	@touch $@
