# Included by the Makefile. Missing servers are installed with micromamba or from Debian.

##@ suites: Suites that `make e2e` and CI run

# CI runs the first list alone, and the others at the same time. e2e-local installs the container engine with APT.
E2E_ALONE := e2e-celery e2e-failover e2e-campaign e2e-local
E2E_HOST := workflows e2e-lowest e2e-extras e2e-behaviour e2e-node e2e-go e2e-dashboard e2e-disk e2e-postgres e2e-s3 e2e-monitoring e2e-data
E2E_CONTAINERS := e2e-images e2e-cluster

list-%:
	@echo $($*)

e2e-processes: $(STAMP) ## Run the CLI and clients on real brokers, and kill, freeze and overload them (needs no root or container engine)
	@$(PYTEST) $(PROCESS_TESTS) $(ARGS)

e2e-docs: $(STAMP) ## Run the examples of the README, the tutorials and the guides (needs no root or container engine)
	@$(PYTEST) tests/e2e/docs $(ARGS)

workflows: $(STAMP) ## Check the GitHub Actions workflows with actionlint (installed with micromamba)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.actionlint

e2e-lowest: $(STAMP) ## Test the wheel with the lowest supported version of each dependency
	@UV=$(BIN)/uv tools/test-lowest.sh $(JUNIT) $(ARGS)

e2e-extras: $(STAMP) ## Run two of the installations that `make extras` tests
	@$(PYTEST) tests/e2e/extras -k "sdk-oldest or sqlalchemy-newest" $(ARGS)

e2e-behaviour: $(STAMP) ## Run the latest release's own examples and SDK tests against this checkout (needs a full clone)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.compatibility.behaviour $(or $(RELEASE),latest) --numprocesses=$(JOBS) --maxprocesses=8 $(JUNIT) $(ARGS)

e2e-data: $(STAMP) ## Open the data and the backups of each release, and finish their work
	@$(PYTEST) $(RELEASED_DATA_TESTS) $(ARGS)

e2e-celery: $(STAMP) ## Run the same scenarios on Celery with Redis and on AnvilMQ, and a Django project
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.redis_server
	@UV=$(BIN)/uv tools/test-celery.sh $(JUNIT) $(ARGS)

e2e-node: $(STAMP) ## Lint all JavaScript, and type-check and test the Node.js client (needs Node.js 20 or newer)
	@command -v npm >/dev/null || { echo "error: npm was not found; install Node.js 20 or newer" >&2; exit 1; }
	@cd clients/node && npm ci --ignore-scripts --no-audit --no-fund && npm run lint && npm run build && npm run build:tests
	@clients/node/node_modules/.bin/biome lint --error-on-warnings dashboard/anvilmq_dashboard/static/*.js bench/peers/*.mjs
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.redis_server
	@$(PYTEST) tests/e2e/node $(ARGS)

e2e-go: $(STAMP) ## Build and test the Go example (needs Go 1.26 or newer)
	@command -v go >/dev/null || { echo "error: go was not found; install Go 1.26 or newer" >&2; exit 1; }
	@$(BIN)/pytest tests/e2e/go $(JUNIT) $(ARGS)

e2e-dashboard: $(STAMP) ## Test the dashboard in Chromium, and its accessibility with axe-core (needs npm)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.chromium
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.nginx
	@cd clients/node && { test -d node_modules/axe-core || npm ci --ignore-scripts --no-audit --no-fund; }
	@$(BIN)/pytest tests/e2e/dashboard $(JUNIT) $(ARGS)

e2e-disk: $(STAMP) ## Test power cuts and I/O errors, and run a short soak (needs a C compiler)
	@$(PYTEST) tests/e2e/disk $(ARGS)
	@$(MAKE) soak ARGS="--seconds 40"

# `make thorough` runs all of these tests. The sample opens and finishes each release's data, and omits the conformance
# tests of queues and schedules.
POSTGRES_SAMPLE := -k "not test_data.py or (not backup and (schema-29 or recorded_responses or unfinished_work))" \
	$(addprefix --ignore=tests/unit/conformance/,queues schedules test_long_life.py)
e2e-postgres: $(STAMP) ## Test the store on PostgreSQL 18, and migration between stores
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.postgres
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.pgbouncer
	@ANVILMQ_TEST_DATABASES=postgres ANVILMQ_MODEL_RUNS=$${ANVILMQ_MODEL_RUNS:-16} \
		$(PYTEST) tests/e2e/postgres tests/unit/conformance $(RELEASED_DATA_TESTS) \
		$(if $(ANVILMQ_TEST_THOROUGH),tests/e2e/processes/durable/test_message_kills.py,$(POSTGRES_SAMPLE)) \
		tests/simulation/test_simulation.py::test_random_histories_on_a_persistent_database $(ARGS)

e2e-failover: $(STAMP) ## Test replicas on PostgreSQL under faults, in a private network namespace (needs root)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.postgres
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.nginx
	@command -v ip >/dev/null || { apt-get update -qq && $(APT_INSTALL) iproute2 >/dev/null; }
	@env -u http_proxy -u https_proxy -u HTTP_PROXY -u HTTPS_PROXY \
		unshare --net sh -c 'ip link set lo up && exec "$$@"' sh $(PYTEST) tests/e2e/failover $(ARGS)

e2e-s3: $(STAMP) ## Test backups on a real S3 server (SeaweedFS, installed with micromamba if there is none)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.seaweedfs
	@$(BIN)/pytest tests/e2e/s3 $(JUNIT) $(ARGS)

e2e-monitoring: $(STAMP) ## Test the alerts and the Grafana queries on Prometheus (installed from Debian if there is none)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.prometheus
	@$(BIN)/pytest tests/e2e/monitoring $(JUNIT) $(ARGS)

e2e-campaign: ## Run three random histories of the operator and the runner on a control plane (installed with micromamba)
	@$(MAKE) cluster-campaign ARGS="--first 9 --seeds 3 $(ARGS)"

e2e-images: $(STAMP) ## Build, run and push the images (needs a container engine, as e2e-cluster does)
	@$(BIN)/pytest tests/e2e/images $(JUNIT) $(ARGS)

e2e-local: $(STAMP) ## Test `anvilmq try` and `anvilmq dev -f` on real containers (needs a container engine, as e2e-cluster does)
	@$(CLUSTER) with-engine $(PYTEST) tests/e2e/local $(ARGS)

e2e-cluster: $(STAMP) ## Test the operator and chart on kind, with Helm, Kustomize and Argo CD (needs a rootful container engine)
	@PYTHONSAFEPATH= PYTHONDONTWRITEBYTECODE= exec $(BIN)/python -m tests.e2e.kubernetes $(ARGS)

##@ campaigns: Long campaigns and other tests (CONTRIBUTING.md lists the variables that enlarge a test)

thorough: ## Run `make test` and `make e2e`, including the slow tests that they otherwise omit
	@ANVILMQ_TEST_THOROUGH=1 $(MAKE) test e2e

extras: $(STAMP) ## Install each extra alone with its oldest and newest dependencies, and run its example
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.postgres
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.seaweedfs
	@$(PYTEST) tests/e2e/extras $(ARGS)

celery-versions: ## Run e2e-celery on each supported minor version of Celery
	@for version in 5.3.0 5.4.0 5.5.3 5.6.3 5.7.0; do ANVILMQ_TEST_CELERY=$$version $(MAKE) e2e-celery || exit; done

celery-cluster: $(STAMP) ## Run a Django project's Celery tasks on a WorkerPool that scales from zero
	@$(UV) pip install --quiet --python-version=3.13 --target build/celery-packages \
		celery==5.7.0 django-celery-beat==2.9.0 django-celery-results==2.6.0 sentry-sdk
	@$(MAKE) e2e-cluster ARGS="tests/e2e/kubernetes/long_celery.py $(ARGS)"

celery-restarts: ## Restart a Celery worker 50 times with SIGHUP beside a busy core (e2e-celery restarts it once)
	@$(MAKE) e2e-celery ARGS="-n0 -o python_files=long_restarts.py $(ARGS)"

kill-celery: ## Check Celery's tasks across long outages and 60 kills of the broker and the worker (e2e-celery uses 2)
	@ANVILMQ_TEST_LEASE=30 ANVILMQ_TEST_KILLS=$${ANVILMQ_TEST_KILLS:-60} $(MAKE) e2e-celery ARGS="-rP -o 'python_files=test_kills.py test_shutdown.py test_troubles.py long_outages.py long_turnover.py' $(ARGS)"

simulation: $(STAMP) ## Simulate 5,000 histories that mix every feature, 50 of them on PostgreSQL (make test runs at least 48)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.postgres
	@PYTHONSAFEPATH= $(BIN)/python -m tests.simulation $(ARGS)

cluster-campaign: $(STAMP) ## Run 60 random histories of the operator and the runner (e2e-campaign runs 3)
	@PYTHONSAFEPATH= $(BIN)/python -m tests.e2e.campaign $(ARGS)

soak: $(STAMP) ## Check exact delivery and resource use for 20 minutes
	@PYTHONSAFEPATH= $(BIN)/python -m bench soak $(ARGS)

postgres-versions: ## Run e2e-postgres on PostgreSQL 16 and 17 (CI tests 18)
	@for version in 16 17; do ANVILMQ_TEST_POSTGRES_VERSION=$$version $(MAKE) e2e-postgres || exit; done

outbox-mysql: $(STAMP) ## Run the outbox tests on MySQL (installed with micromamba)
	@$(UV) pip install --quiet --no-deps --target build/mysql-packages pymysql==1.1.2
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.mysql
	@ANVILMQ_TEST_OUTBOX=mysql PYTHONPATH=build/mysql-packages \
		$(BIN)/pytest tests/unit/sdk/test_outbox.py tests/e2e/mysql/long_outbox.py $(ARGS)

openapi: $(STAMP) ## Check the HTTP API against its description with Schemathesis
	@$(BIN)/uv venv --quiet --allow-existing --python=$(BIN)/python build/schemathesis
	@$(BIN)/uv pip install --quiet --python=build/schemathesis/bin/python 'schemathesis==4.*'
	@SCHEMATHESIS="$(CURDIR)/build/schemathesis/bin/schemathesis" $(BIN)/pytest -s tests/e2e/openapi $(ARGS)

http-clients: $(STAMP) ## Call the HTTP API from curl, wget and Java, with and without uvicorn[standard] (needs wget and a JDK)
	@$(BIN)/uv pip install --quiet --python=$(BIN)/python --target=build/uvicorn-standard 'uvicorn[standard]'
	@$(BIN)/pytest tests/e2e/openapi/long_clients.py tests/unit/dashboard/test_api.py $(ARGS)
	@PYTHONPATH="$(CURDIR)/build/uvicorn-standard" $(BIN)/pytest tests/e2e/openapi/long_clients.py tests/unit/dashboard/test_api.py $(ARGS)

compare-temporal: $(STAMP) ## Run the same deployment, rollback and cancellation on Temporal (installed with micromamba) and on AnvilMQ
	@$(UV) pip install --quiet --no-deps --target build/temporal-packages temporalio==1.38.0 nexus-rpc==1.6.0
	@PYTHONPATH=build/temporal-packages $(BIN)/pytest tests/e2e/temporal $(ARGS)

compare-dbos: $(STAMP) ## Run the same workflows on DBOS and on AnvilMQ across a killed worker
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.postgres
	@$(BIN)/pytest tests/e2e/dbos $(ARGS)

e2e-bullmq-programs: ## Compare 300 random programs with BullMQ, starting at a new seed or at SEED
	@DIFFERENTIAL_PROGRAMS=300 DIFFERENTIAL_SEED=$(or $(SEED),$$(date +%s)) \
		$(MAKE) --no-print-directory e2e-node ARGS="-k 'both_sides and bullmq-programs'"

e2e-applications: ## Migrate Medusa, Next.js, NestJS and esbuild applications and workspaces from BullMQ, and run Vitest
	@$(MAKE) --no-print-directory e2e-node ARGS="-o python_files=slow_applications.py $(ARGS)"

twins: ## Compare CronJobs with their imports under every fault on a kind cluster (e2e-cluster omits the slow ones)
	@ANVILMQ_TEST_CAUSE_SECONDS=60 $(MAKE) e2e-cluster \
		ARGS="-rP tests/e2e/kubernetes/test_twins.py tests/e2e/kubernetes/long_twins*.py $(ARGS)"

nodes: ## Kill, cut off and drain the nodes of a kind cluster with two workers
	@CLUSTER_WORKERS=2 $(MAKE) e2e-cluster ARGS="-s -o python_files=long_*.py tests/e2e/kubernetes/nodes $(ARGS)"

neighbours: ## Run a healthy schedule beside broken ones and 98 others on a kind cluster
	@$(MAKE) e2e-cluster ARGS="-rP tests/e2e/kubernetes/long_neighbours.py $(ARGS)"

quiet-namespace: ## Run a nightly pod with the documented values and quota for quiet namespaces on a kind cluster
	@$(MAKE) e2e-cluster ARGS="tests/e2e/kubernetes/long_quiet_namespace.py $(ARGS)"

cronjob-switch: ## Switch a chart's and an overlay's CronJob over and back with Helm, a pipe and Argo CD on a kind cluster
	@$(MAKE) e2e-cluster ARGS="tests/e2e/kubernetes/argocd/long_switch.py $(ARGS)"

pipelines: ## Run the example with 500 files, and find a failed item in a nested loop, on a kind cluster
	@$(MAKE) e2e-cluster ARGS="tests/e2e/kubernetes/long_pipelines.py $(ARGS)"

releases: ## Release ten upgrades with Argo CD and with Helm, then fail, overlap, roll back and delete them, and use each action
	@$(MAKE) e2e-cluster ARGS="tests/e2e/kubernetes/argocd/long_release.py tests/e2e/kubernetes/argocd/long_actions.py \
		tests/e2e/kubernetes/long_helm_release.py tests/e2e/kubernetes/long_template_deletion.py $(ARGS)"

pipeline-faults: ## Run a pipeline of pods under each fault, and results at their limits, on a kind cluster
	@$(MAKE) e2e-cluster ARGS="--dist=worksteal tests/e2e/kubernetes/long_pipeline_faults.py $(ARGS)"

run-limits: ## Cancel, time out and delete some of 30 runs that share one slot, and check for overlap, on a kind cluster
	@$(MAKE) e2e-cluster ARGS="tests/e2e/kubernetes/long_run_limits.py $(ARGS)"

# Docker is installed first, because the cluster's network may have no external route.
local-oracle: $(STAMP) ## Compare the examples and 50 generated pods on a kind cluster, Podman and Docker
	@$(CLUSTER) with-docker true
	@$(MAKE) e2e-cluster ARGS="-rP --numprocesses=0 tests/e2e/kubernetes/local_runs/long_local_runs.py $(ARGS)"

local-docker: $(STAMP) ## Run e2e-local on your Docker engine, or as root on one from Debian's packages
	@$(CLUSTER) with-docker $(PYTEST) tests/e2e/local $(ARGS)

argo-migration: ## Run the examples of the guide "Migrate from Argo Workflows" on a kind cluster
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.seaweedfs
	@$(MAKE) e2e-cluster ARGS="tests/e2e/kubernetes/long_argo_migration.py $(ARGS)"

webhooks: $(STAMP) ## Start a pipeline from Alertmanager (unpacked from Debian), and check the operator's notices, on a kind cluster
	@PYTHONSAFEPATH= $(BIN)/python -m tests.support.alertmanager
	@$(MAKE) e2e-cluster ARGS="-rP tests/e2e/kubernetes/long_webhooks.py $(ARGS)"

restores: ## Restore a backup with a hold, and salvage a damaged volume, on a kind cluster
	@$(MAKE) e2e-cluster ARGS="tests/e2e/kubernetes/long_restores.py $(ARGS)"

upgrade-import: ## Upgrade a namespace whose CronJobs were imported with b93a2b5
	@ANVILMQ_TEST_RELEASE=b93a2b5 $(MAKE) e2e-cluster ARGS="tests/e2e/kubernetes/long_import_upgrade.py $(ARGS)"

paced-upgrades: ## Upgrade six namespaces to a crashing image and a good one, and undo an upgrade from the last release
	@$(MAKE) e2e-cluster ARGS="-s $(addprefix tests/e2e/kubernetes/upgrades/,long_paced.py long_undo.py) $(ARGS)"

upgrade-pinned-broker: $(STAMP) ## Upgrade the chart while the broker stays on 0.6.0, and use each newer field and command with it
	@$(BIN)/pytest tests/e2e/processes/test_released_broker.py
	@ANVILMQ_TEST_RELEASE=69ed2db9 $(MAKE) e2e-cluster \
		ARGS="$(addprefix tests/e2e/kubernetes/upgrades/,long_pinned_broker.py long_fields_0_7.py) $(ARGS)"

upgrade-pinned-earlier: $(STAMP) ## Do the same with brokers on 0.5.0 and 0.4.0, and the fields and commands of the next release
	@$(BIN)/pytest tests/e2e/processes/long_broker_0_5.py
	@ANVILMQ_TEST_RELEASE=63bc88ad $(MAKE) e2e-cluster \
		ARGS="$(addprefix tests/e2e/kubernetes/upgrades/,long_pinned_broker.py long_fields_0_6.py) $(ARGS)"
	@ANVILMQ_TEST_RELEASE=0bd1a236 $(MAKE) e2e-cluster \
		ARGS="$(addprefix tests/e2e/kubernetes/upgrades/,long_pinned_broker.py long_fields_0_5.py) $(ARGS)"

upgrade-earlier-releases: ## Upgrade the chart from each earlier release under load (e2e-cluster uses the latest)
	@for commit in 0c682d2 88a466e b93a2b5 a7a97acc 0bd1a236 63bc88ad; do \
		ANVILMQ_TEST_RELEASE=$$commit $(MAKE) e2e-cluster ARGS="tests/e2e/kubernetes/upgrades/test_upgrade.py $(ARGS)" || exit; done

# A private engine has no route to PyPI, which the arm64 test needs, or to crates.io, which the libSQL library needs.
e2e-docker: $(STAMP) ## Run the image tests on your Docker engine, or as root on one from Debian's packages (not in CI)
	@$(CLUSTER) with-docker $(BIN)/pytest tests/e2e/images -k "not arm64_wheel and not libsql_library" $(ARGS)

e2e-argocd: $(STAMP) ## Run only the Argo CD tests of e2e-cluster
	@$(MAKE) e2e-cluster ARGS="tests/e2e/kubernetes/argocd $(ARGS)"

test-libsql: $(STAMP) $(LIBSQL) ## Run the conformance, crash, power-cut, backup and compatibility tests on that library
	@LD_PRELOAD="$(CURDIR)/$(LIBSQL)" ANVILMQ_TEST_DATABASES=libsql $(PYTEST) tests/unit/conformance tests/unit/backup \
		tests/e2e/disk tests/e2e/processes/storage/test_{backup,damage,full_disk_at_startup}.py \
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
