# Included by the Makefile. Missing servers are installed with micromamba or from Debian.

##@ suites: Suites that `make e2e` and CI run

# CI runs the first list alone, and the others at the same time. e2e-local installs the container engine with APT.
E2E_ALONE := e2e-celery e2e-failover e2e-campaign e2e-local
E2E_HOST := workflows e2e-behaviour e2e-dashboard e2e-node e2e-postgres e2e-extras e2e-s3 e2e-monitoring e2e-disk e2e-data
E2E_CONTAINERS := e2e-images e2e-cluster

# Expands to the options that select a suite's sample, except in `make thorough`.
unless_thorough = $(if $(filter 1,$(ANVILMQ_TEST_THOROUGH)),,$1)

list-%:
	@echo $($*)

test-slow: $(STAMP) ## Run the unit tests that tests/slow.txt lists (needs a full clone)
	@$(PYTEST) $(call tests_in,$(SLOW_TESTS)) $(ARGS)

e2e-processes: $(STAMP) ## Run the CLI and clients on real brokers, and kill, freeze and overload them (needs no root or container engine)
	@$(PYTEST) $(call tests_in,$(PROCESS_TESTS)) $(ARGS)

e2e-docs: $(STAMP) ## Run the examples of the README, the tutorials and the guides (needs no root or container engine)
	@$(PYTEST) $(call tests_in,tests/e2e/docs) $(ARGS)

workflows: $(STAMP) ## Check the GitHub Actions workflows with actionlint (installed with micromamba)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.actionlint

e2e-extras: $(STAMP) ## Run two of the installations that `make extras` tests
	@$(PYTEST) $(call tests_in,tests/e2e/extras) -k "sdk-oldest or sqlalchemy-newest" $(ARGS)

e2e-behaviour: $(STAMP) ## Run the previous release's examples with its clients on this broker (needs a full clone and Node.js)
	@$(PYTEST) $(call tests_in,tests/e2e/behaviour) $(ARGS)

# The sample opens and finishes each release's data, and checks the individual features only in the latest.
DATA_SAMPLE := -k "schema-49 or recorded_responses or unfinished_work or test_histories.py"
e2e-data: $(STAMP) ## Open the data and the backups of each release and random histories, and finish their work
	@$(PYTEST) $(call tests_in,$(RELEASED_DATA_TESTS)) $(call unless_thorough,$(DATA_SAMPLE)) $(ARGS)

e2e-celery: $(STAMP) ## Run the same scenarios on Celery with Redis and on AnvilMQ, and a Django project
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.redis_server
	@UV=$(BIN)/uv tools/test-celery.sh $(call tests_in,tests/e2e/celery) $(JUNIT) $(ARGS)

e2e-node: $(STAMP) ## Lint all JavaScript, and type-check and test the Node.js client (needs Node.js 26 or newer)
	@command -v npm >/dev/null || { echo "error: npm was not found; install Node.js 26 or newer" >&2; exit 1; }
	@cd clients/node && npm ci --ignore-scripts --no-audit --no-fund && npm run lint && npm run build && npm run build:tests
	@clients/node/node_modules/.bin/biome lint --error-on-warnings dashboard/anvilmq_dashboard/static/*.js bench/*/*.mjs
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.redis_server
	@$(PYTEST) $(call tests_in,tests/e2e/node) $(ARGS)

e2e-dashboard: $(STAMP) ## Test the dashboard in Chromium, and its accessibility with axe-core (needs npm)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.chromium
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.nginx
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.oauth2_proxy
	@cd clients/node && { test -d node_modules/axe-core || npm ci --ignore-scripts --no-audit --no-fund; }
	@$(BIN)/pytest $(call tests_in,tests/e2e/dashboard) $(JUNIT) $(ARGS)

e2e-disk: $(STAMP) ## Test power cuts and I/O errors, and run a short soak (needs a C compiler)
	@$(PYTEST) $(call tests_in,tests/e2e/disk) $(ARGS)
	@$(MAKE) soak ARGS="--seconds 40"

# `make thorough PART=postgres` runs all of these tests. The sample opens each release's data, and finishes the latest's. Of the
# conformance tests, it keeps those that cross subjects, such as the models and the calls of a broker.
POSTGRES_SAMPLE := -k "not test_data.py or (not backup and (recorded_responses or (schema-49 and unfinished_work)))" \
	$(addprefix --ignore=tests/unit/conformance/,flows groups jobs queues schedules test_long_life.py)
e2e-postgres: $(STAMP) ## Test the store on PostgreSQL 18, and migration between stores
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.postgres
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.pgbouncer
	@ANVILMQ_TEST_DATABASES=postgres ANVILMQ_MODEL_RUNS=$${ANVILMQ_MODEL_RUNS:-16} \
		$(PYTEST) tests/e2e/postgres tests/unit/conformance $(RELEASED_DATA_TESTS) \
		$(if $(filter 1,$(ANVILMQ_TEST_THOROUGH)),tests/e2e/processes/durable/test_message_kills.py,$(POSTGRES_SAMPLE)) \
		tests/compatibility/test_repair_upgrade.py::test_catch_up_continues_after_the_upgrade \
		tests/compatibility/test_repair_upgrade.py::test_dates_with_linked_runs_or_a_moved_tick_are_billed_once \
		tests/compatibility/test_repair_upgrade.py::test_schedule_that_was_moved_on_its_last_day_ends \
		tests/simulation/space/test_space_comes_back.py::test_deleting_the_queues_leaves_no_rows_after_a_day \
		tests/simulation/test_on_call.py::test_histories_pass_on_a_persistent_database \
		tests/simulation/test_simulation.py::test_random_histories_on_a_persistent_database $(ARGS)

e2e-failover: $(STAMP) ## Test replicas on PostgreSQL under faults, in a private network namespace (needs root)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.postgres
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.nginx
	@command -v ip >/dev/null || { apt-get update -qq && $(APT_INSTALL) iproute2 >/dev/null; }
	@env -u http_proxy -u https_proxy -u HTTP_PROXY -u HTTPS_PROXY \
		unshare --net sh -c 'ip link set lo up && exec "$$@"' sh $(PYTEST) $(call tests_in,tests/e2e/failover) $(ARGS)

e2e-s3: $(STAMP) ## Test backups on a real S3 server (SeaweedFS, installed with micromamba if there is none)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.seaweedfs
	@$(BIN)/pytest $(call tests_in,tests/e2e/s3) $(JUNIT) $(ARGS)

e2e-monitoring: $(STAMP) ## Test the alerts and the Grafana queries on Prometheus (installed from Debian if there is none)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.prometheus
	@$(BIN)/pytest $(call tests_in,tests/e2e/monitoring) $(JUNIT) $(ARGS)

e2e-campaign: ## Run three random histories of the operator and the runner on a control plane (installed with micromamba)
	@$(MAKE) cluster-campaign ARGS="--first 9 --seeds 3 $(ARGS)"

e2e-images: $(STAMP) ## Build, run and push the images (needs a container engine, as e2e-cluster does)
	@$(BIN)/pytest $(call tests_in,tests/e2e/images) $(JUNIT) $(ARGS)

e2e-local: $(STAMP) ## Test `anvilmq try` and `anvilmq dev -f` on real containers (needs a container engine, as e2e-cluster does)
	@$(CLUSTER) with-engine $(PYTEST) $(call tests_in,tests/e2e/local) $(ARGS)

e2e-cluster: $(STAMP) ## Test the operator and chart on kind, with Helm, Kustomize and Argo CD (needs a rootful container engine)
	@PYTHONSAFEPATH= PYTHONDONTWRITEBYTECODE= exec $(BIN)/python -m tests.e2e.kubernetes $(call tests_in,tests/e2e/kubernetes) $(ARGS)

##@ suites: Long tests that take arguments (`make thorough` runs them with fixed seeds)

simulation: $(STAMP) ## Simulate 5,000 histories that mix every feature, 50 of them on PostgreSQL (test-slow runs at least 48)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.postgres
	@PYTHONSAFEPATH= $(BIN)/python -m tests.simulation $(ARGS)

cluster-campaign: $(STAMP) ## Run 60 random histories of the operator and the runner (e2e-campaign runs 3)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.e2e.campaign $(ARGS)

explore: $(STAMP) ## Run the simulation, the campaign and the programs beside BullMQ with new seeds (FIRST=100000 is the first)
	@test -n "$(FIRST)" || { echo "error: FIRST is not set; choose an unused seed, as in make explore FIRST=100000" >&2; exit 1; }
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.postgres
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.shards tests.simulation --first $(FIRST) --seeds 5000
	@$(MAKE) cluster-campaign ARGS="--first $(FIRST) --seeds 40"
	@DIFFERENTIAL_PROGRAMS=300 DIFFERENTIAL_SEED=$(FIRST) $(MAKE) e2e-node ARGS="-k 'both_sides and bullmq-programs'"

soak: $(STAMP) ## Check exact delivery and resource use for 20 minutes
	@PYTHONSAFEPATH= $(BIN)/python -m bench soak $(ARGS)

e2e-lowest: $(STAMP) ## Test the wheel with the lowest supported version of each dependency
	@UV=$(BIN)/uv tools/test-lowest.sh $(JUNIT) $(ARGS)

e2e-go: $(STAMP) ## Build and test the Go example (needs Go 1.27 or newer)
	@command -v go >/dev/null || { echo "error: go was not found; install Go 1.27 or newer" >&2; exit 1; }
	@$(BIN)/pytest $(call tests_in,tests/e2e/go) $(JUNIT) $(ARGS)

extras: $(STAMP) ## Install each extra alone with its oldest and newest dependencies, and run its example
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.postgres
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.seaweedfs
	@$(PYTEST) $(call tests_in,tests/e2e/extras) $(ARGS)

test-libsql: $(STAMP) $(LIBSQL) ## Run the conformance, crash, power-cut, backup and compatibility tests on the image's libSQL library
	@LD_PRELOAD="$(CURDIR)/$(LIBSQL)" ANVILMQ_TEST_DATABASES=libsql $(PYTEST) tests/unit/conformance tests/unit/backup \
		tests/e2e/disk/test_{io_errors,power_cuts}.py tests/e2e/processes/storage/test_{backup,damage,full_disk_at_startup}.py \
		tests/e2e/processes/test_{group_kills,kill}.py \
		$(RELEASED_DATA_TESTS) $(ARGS)

##@ suites: Release artifacts

images: $(STAMP) ## Build the image and save it as an archive (ARGS=--help)
	@$(CLUSTER) images $(ARGS)

libsql: $(LIBSQL) ## Compile the libSQL library that the image ships (needs Rust 1.85 or newer and a C compiler)

$(LIBSQL): $(wildcard images/libsql/*)
	@images/libsql/build.sh $@

screenshots: $(STAMP) ## Save every dashboard page to build/screenshots, and update those in docs/images
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.chromium
	@PYTHONSAFEPATH= $(BIN)/python -m tests.e2e.dashboard.screenshots $(ARGS)

release: $(STAMP) ## Build and verify the release artifacts in dist/ (REGISTRY=HOST/PATH names the image)
	@PYTHONSAFEPATH= $(BIN)/python -m tools.release $(REGISTRY)
	@$(BIN)/pytest --verbose tests/unit/repository/test_version.py tests/e2e/release --ignore=tests/e2e/release/test_cluster.py $(ARGS)

release-cluster: $(STAMP) ## Install the artifacts in dist/ on a kind cluster, and run deploy/install.sh there
	@test -f dist/SHA256SUMS || { echo "error: dist/ has no release; run 'make release' first" >&2; exit 1; }
	@$(BIN)/pytest --verbose tests/e2e/release/test_cluster.py $(ARGS)
