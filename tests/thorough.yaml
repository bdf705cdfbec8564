# The parts of `make thorough`. Run one with `make thorough PART=NAME`, and list them with `make parts`.
#
# `run` holds shell commands, which run in order from the repository's root and continue after a failure.
# ANVILMQ_TEST_THOROUGH is 1 unless a command sets it, so that marked tests run and random tests are twice as long.
# With the value `only`, a command leaves out the unmarked tests, which CI runs.
# Consecutive parts with `shares_cluster` use one kind cluster, which is replaced after a failure.
# `needs` names what a part cannot install itself. Keep each part under an hour on two cores.

unit:
  tests: The long unit tests, and longer random tests
  needs: [the Git history]
  run:
    - ANVILMQ_TEST_THOROUGH=only make unit ARGS="tests/unit tests/simulation"
    - >-
      make unit ARGS="$(echo tests/unit/{isolation/test_property,conformance/test_model}.py
      tests/unit/conformance/flows/test_{graph,nested_graph}_model.py)"

processes:
  tests: Real processes, more kills, released data, Go and the dashboard
  needs: [the Git history, micromamba, Node.js, Go, Chromium, nginx]
  run:
    - ANVILMQ_TEST_THOROUGH=only make -k e2e-processes e2e-dashboard
    - >-
      make e2e-processes
      ARGS="$(echo tests/e2e/processes/{test_kill,test_group_kills,durable/test_{durable,message}_kills}.py)"
    - make -k e2e-data e2e-go

values:
  tests: 3,000 generated types, whose values are sent on every route
  run:
    - ANVILMQ_TEST_TYPES=3000 make unit ARGS=tests/unit/sdk/test_generated_values.py

space:
  tests: 27 workloads that fill a small volume, or are deleted from PostgreSQL
  needs: [micromamba]
  run:
    - $BIN/python -m tests.support.postgres
    - ANVILMQ_TEST_WORKLOADS=27 ANVILMQ_TEST_DATABASES=postgres make unit ARGS=tests/simulation/space

simulation:
  tests: 1,000 histories that mix every feature of the broker
  needs: [micromamba]
  run:
    - $BIN/python -m tests.support.postgres
    - $BIN/python -m tests.support.shards tests.simulation --seeds 1000

upgraded-histories:
  tests: 300 histories from each of two earlier releases on libSQL, and 60 on PostgreSQL
  needs: [the Git history, micromamba]
  run:
    - $BIN/python -m tests.support.postgres
    - ANVILMQ_TEST_UPGRADE_SEEDS=300 make unit ARGS=tests/compatibility/test_histories.py
    - ANVILMQ_TEST_UPGRADE_SEEDS=60 ANVILMQ_TEST_DATABASES=postgres make unit ARGS=tests/compatibility/test_histories.py

late-repairs:
  tests: 300 histories with and without days before each repair, and 1,000 of a schedule
  needs: [micromamba]
  run:
    - $BIN/python -m tests.support.postgres
    - $BIN/python -m tests.support.shards tests.simulation --pairs --seeds 300
    - $BIN/python -m tests.support.shards tests.simulation --schedules --seeds 1000

restarts:
  tests: 500 histories of restarts and failing workers, judged by their effects
  run:
    - ANVILMQ_TEST_RESTART_SEEDS=500 make unit ARGS=tests/simulation/test_restart_histories.py

outages:
  tests: The Go example, both SDKs and the three layers across a restart of three minutes and a crash
  needs: [Node.js, Go]
  run:
    - npm ci --prefix clients/node --ignore-scripts --no-audit --no-fund && npm run build --prefix clients/node
    - make unit JOBS=0 ARGS=tests/e2e/outages

on-call:
  tests: 1,000 histories of outages and repairs, judged by their effects, with 20 on PostgreSQL
  needs: [micromamba]
  run:
    - $BIN/python -m tests.support.postgres
    - ANVILMQ_TEST_DATE_SEEDS=3000 make unit ARGS=tests/simulation/test_billed_dates.py
    - $BIN/python -m tests.support.shards tests.simulation.on_call --seeds 1000 --postgres-every 50

dependencies:
  tests: 1,000 histories of four schedules that wait for each other, judged by their effects
  run:
    - ANVILMQ_TEST_DIAMONDS=1000 make unit ARGS=tests/simulation/dependencies

sequences:
  tests: Every sequence of up to three actions on four schedules, judged by its effects
  run:
    - $BIN/python -m tests.support.shards tests.simulation.on_call --sequences --seeds 4116

soak:
  tests: Exact delivery and resource use over 20 minutes
  run:
    - make soak

libsql:
  tests: Conformance, crashes, power cuts and backups on the image's libSQL library
  needs: [Rust, a C compiler]
  run:
    - make test-libsql

small-broker:
  tests: Large payloads, results and dead letters in 512 MiB of memory, on a volume of 1 GiB and on PostgreSQL
  needs: [root, Rust, a C compiler, micromamba]
  run:
    - $BIN/python -m tests.support.postgres
    - make libsql && make unit JOBS=0 ARGS="-s tests/e2e/disk/test_small_broker.py"

sustained-load:
  tests: The default retention and backups under 30 minutes of load on a volume of 1 GiB
  needs: [root]
  run:
    - make unit JOBS=0 ARGS="-s tests/e2e/disk/test_sustained_load.py"

postgres:
  tests: The whole store on PostgreSQL 18, and failover
  needs: [root, micromamba]
  run:
    - make e2e-postgres
    - ANVILMQ_TEST_THOROUGH=only make e2e-failover

older-postgres:
  tests: The sample that CI runs, on PostgreSQL 16 and 17
  needs: [micromamba]
  run:
    - ANVILMQ_TEST_THOROUGH=0 ANVILMQ_TEST_POSTGRES_VERSION=16 make e2e-postgres
    - ANVILMQ_TEST_THOROUGH=0 ANVILMQ_TEST_POSTGRES_VERSION=17 make e2e-postgres

lowest:
  tests: The wheel with the lowest supported version of each dependency
  needs: [Python 3.14]
  run:
    - ANVILMQ_TEST_THOROUGH=0 make e2e-lowest

extras:
  tests: Each extra with its oldest and newest dependencies, and the outbox on MySQL
  needs: [Python 3.14, micromamba]
  run:
    - make extras
    - $BIN/uv pip install --quiet --python=$BIN/python --no-deps --target=build/mysql-packages pymysql==1.2.4
    - $BIN/python -m tests.support.mysql
    - >-
      ANVILMQ_TEST_OUTBOX=mysql PYTHONPATH=build/mysql-packages
      make unit JOBS=0 ARGS="tests/unit/sdk/test_outbox.py tests/e2e/mysql"

http-api:
  tests: The HTTP API with Schemathesis, curl, wget and Java
  needs: [wget, a JDK]
  run:
    - $BIN/uv venv --quiet --allow-existing --python=$BIN/python build/schemathesis
    - $BIN/uv pip install --quiet --python=build/schemathesis/bin/python 'schemathesis==4.*'
    - SCHEMATHESIS="$PWD/build/schemathesis/bin/schemathesis" make unit JOBS=0 ARGS=tests/e2e/openapi
    - $BIN/uv pip install --quiet --python=$BIN/python --target=build/uvicorn-standard 'uvicorn[standard]'
    - >-
      PYTHONPATH="$PWD/build/uvicorn-standard"
      make unit JOBS=0 ARGS="tests/e2e/openapi/test_clients.py tests/unit/dashboard/test_api.py"

durable-programs:
  tests: 600 generated handlers in each SDK, which resume in another process after each step
  needs: [Node.js, micromamba]
  run:
    - >-
      ANVILMQ_TEST_PROGRAMS=600 ANVILMQ_TEST_SEED=1000
      make unit JOBS=0 ARGS=tests/e2e/processes/durable/test_resumed_programs.py
    - ANVILMQ_TEST_PROGRAMS=600 ANVILMQ_TEST_SEED=1000 make e2e-node ARGS="-k test_resumed_programs"

durable-peers:
  tests: The same workflows on Temporal, DBOS and AnvilMQ
  needs: [micromamba]
  run:
    - >-
      $BIN/uv pip install --quiet --python=$BIN/python --no-deps --target=build/temporal-packages
      temporalio==1.39.0 nexus-rpc==1.6.0
    - PYTHONPATH=build/temporal-packages make unit JOBS=0 ARGS=tests/e2e/temporal
    - $BIN/python -m tests.support.postgres
    - make unit JOBS=0 ARGS=tests/e2e/dbos

node:
  tests: Migrated Node.js applications, and 300 further random programs beside BullMQ
  needs: [the Git history, Node.js, micromamba]
  run:
    - ANVILMQ_TEST_THOROUGH=only make e2e-node
    - DIFFERENTIAL_PROGRAMS=300 DIFFERENTIAL_SEED=1000 make e2e-node ARGS="-k 'both_sides and bullmq-programs'"
    - ANVILMQ_TEST_TYPES=1000 make e2e-node ARGS="-k 'suite and values'"

group-order:
  tests: 20 further histories of groups with one place, with the workers of both SDKs
  needs: [Node.js]
  run:
    - ANVILMQ_TEST_HISTORIES=20 ANVILMQ_TEST_SEED=1000 make e2e-node ARGS="-k test_group_order"

proxies:
  tests: Both SDKs behind nginx, HAProxy and Traefik, across restarts, dropped connections and large results
  needs: [Debian, micromamba, Node.js]
  run:
    - npm ci --prefix clients/node --ignore-scripts --no-audit --no-fund && npm run build --prefix clients/node
    - $BIN/python -m tests.support.nginx
    - $BIN/python -m tests.e2e.proxies.servers
    - make unit JOBS=4 ARGS=tests/e2e/proxies

celery-versions:
  tests: The scenarios that CI runs, on each older supported version of Celery
  needs: [the Git history, micromamba]
  run:
    - ANVILMQ_TEST_THOROUGH=0 ANVILMQ_TEST_CELERY=5.3.0 make e2e-celery
    - ANVILMQ_TEST_THOROUGH=0 ANVILMQ_TEST_CELERY=5.4.0 make e2e-celery
    - ANVILMQ_TEST_THOROUGH=0 ANVILMQ_TEST_CELERY=5.5.3 make e2e-celery
    - ANVILMQ_TEST_THOROUGH=0 ANVILMQ_TEST_CELERY=5.6.3 make e2e-celery

celery-faults:
  tests: Celery's tasks across long outages, 60 kills and 50 restarts
  needs: [the Git history, micromamba]
  run:
    - ANVILMQ_TEST_LEASE=30 ANVILMQ_TEST_KILLS=60 make e2e-celery ARGS="--ignore=tests/e2e/celery/test_restarts.py"
    - make e2e-celery ARGS="--numprocesses=0 tests/e2e/celery/test_restarts.py"

campaign:
  tests: 45 random histories of the operator and the runner
  needs: [the Git history, micromamba]
  run:
    - make cluster-campaign ARGS="--seeds 40"
    - make cluster-campaign ARGS="--kind runner-upgrades --first 2007 --seeds 5"

reverts:
  tests: The removal of each optional field, and of the chart, on a real API server
  needs: [micromamba]
  run:
    - make unit JOBS=0 ARGS="$(echo tests/e2e/reverts/test_*.py)"

images:
  tests: The image's push to a registry
  needs: [a container engine]
  run:
    - ANVILMQ_TEST_THOROUGH=only make e2e-images

operator:
  tests: The operator's reconciliation and failures, on kind
  needs: &cluster [the Git history, a rootful container engine, micromamba]
  shares_cluster: true
  run:
    - ANVILMQ_TEST_THOROUGH=only make e2e-cluster ARGS="tests/e2e/kubernetes/operator_ tests/e2e/kubernetes/api"

deployments:
  tests: Schedules, flows, pools, backups and the tutorials with the deployed chart, on kind
  needs: [the Git history, a rootful container engine, micromamba, Node.js]
  shares_cluster: true
  run:
    - >-
      $BIN/uv pip install --quiet --python=$BIN/python --python-version=3.14 --target=build/celery-packages
      celery==5.7.0 django-celery-beat==2.9.0 django-celery-results==2.6.0 sentry-sdk
    - npm ci --prefix clients/node --ignore-scripts --no-audit --no-fund && npm run build --prefix clients/node
    - $BIN/python -m tests.support.alertmanager
    - $BIN/python -m tests.support.chromium
    - ANVILMQ_TEST_THOROUGH=only make e2e-cluster ARGS="$(echo tests/e2e/kubernetes/test_*.py)"

pipelines:
  tests: Pipelines of pods under faults and limits, and the guide for Argo Workflows, on kind
  needs: *cluster
  shares_cluster: true
  run:
    - $BIN/python -m tests.support.seaweedfs
    - ANVILMQ_TEST_THOROUGH=only make e2e-cluster ARGS=tests/e2e/kubernetes/pipelines

cronjobs:
  tests: CronJobs beside their imports under every fault, and crowded and quiet namespaces, on kind
  needs: *cluster
  shares_cluster: true
  run:
    - ANVILMQ_TEST_THOROUGH=only ANVILMQ_TEST_CAUSE_SECONDS=60 make e2e-cluster ARGS=tests/e2e/kubernetes/cronjobs

argocd:
  tests: Syncs, releases, actions, restores, reverts and the switch from CronJobs with Argo CD, on kind
  needs: *cluster
  shares_cluster: true
  run:
    - $BIN/python -m tests.support.seaweedfs
    - ANVILMQ_TEST_THOROUGH=only make e2e-cluster ARGS=tests/e2e/kubernetes/argocd

strict:
  tests: The production values under a webhook, OpenTelemetry, a quota and admission policies, on kind
  needs: *cluster
  shares_cluster: true
  run:
    - $BIN/python -m tests.support.seaweedfs
    - $BIN/python -m tests.support.injected_packages
    - make e2e-cluster ARGS=tests/e2e/kubernetes/strict

local-oracle:
  tests: The examples and 50 generated pods on kind, Podman and Docker
  needs: *cluster
  shares_cluster: true
  run:
    # Docker is installed first, because the cluster's network may have no external route.
    - $BIN/python -m tools.cluster with-docker true
    - make e2e-cluster ARGS="--numprocesses=0 tests/e2e/kubernetes/local_runs"

upgrades:
  tests: Paced upgrades, and brokers that stay on the previous release, on kind
  needs: *cluster
  shares_cluster: true
  run:
    - make e2e-cluster ARGS="$(echo tests/e2e/kubernetes/upgrades/test_{paced,pinned_broker}.py)"

helm-3:
  tests: The chart's installation, values and upgrade with the oldest supported Helm, on kind
  needs: *cluster
  shares_cluster: true
  run:
    - >-
      CLUSTER_HELM=3.14.4 make e2e-cluster
      ARGS="$(echo tests/e2e/kubernetes/{api/test_chart,upgrades/test_upgrade}.py)"

nodes:
  tests: Killed, cut-off, deleted and drained nodes, on kind with two workers
  needs: *cluster
  run:
    - CLUSTER_WORKERS=2 make e2e-cluster ARGS="-s tests/e2e/kubernetes/nodes"

docker:
  tests: The image and local runs on your Docker engine, or on Debian 13's
  needs: [Docker or root on Debian, micromamba]
  run:
    # A private engine has no route to PyPI, which the arm64 test needs, or to crates.io, which libSQL needs.
    - >-
      $BIN/python -m tools.cluster with-docker
      $BIN/pytest tests/e2e/images tests/e2e/local -k "not arm64_wheel and not libsql_library"

release:
  tests: The release artifacts, and their installation on kind
  needs: [root, a rootful container engine, micromamba, Node.js, Rust]
  run:
    - make release
    - make release-cluster

ordinary-user:
  tests: The README's two commands from a source archive, without root, in another locale
  needs: [a Git clone, root on Debian, micromamba]
  run:
    - make unit JOBS=0 ARGS=tests/e2e/platforms/test_ordinary_user.py

busy-future:
  tests: The quick unit tests on Python 3.14 and 3.15, beside four busy processes and five years ahead
  needs: [a Git clone, a C compiler, micromamba]
  run:
    - >-
      make unit JOBS=0 ARGS="tests/e2e/platforms/test_busy_future.py
      --deselect=tests/e2e/platforms/test_busy_future.py::test_slow_unit_tests_and_those_of_the_runner_pass"

busy-future-slow:
  tests: The slow unit tests and those of the runner, beside four busy processes and five years ahead
  needs: [the Git history, a C compiler, micromamba]
  run:
    - make unit JOBS=0 ARGS=tests/e2e/platforms/test_busy_future.py::test_slow_unit_tests_and_those_of_the_runner_pass

arm64:
  tests: A broker and a worker on Linux arm64, under QEMU
  needs: [root on Debian]
  run:
    - make unit JOBS=0 ARGS=tests/e2e/platforms/test_arm64.py

newest-docker:
  tests: Local runs on Debian unstable's Docker, with the containerd image store
  needs: [root on Debian]
  run:
    - $BIN/python -m tools.cluster with-newest-docker $BIN/pytest tests/e2e/local

rootless-podman:
  tests: Local runs on Debian unstable's Podman, as a service without root
  needs: [root on Debian]
  run:
    # This engine has no network, and its user cannot reach the directories that the tests mount.
    - >-
      $BIN/python -m tools.cluster with-rootless-podman
      $BIN/pytest tests/e2e/local -k "not a_claim_is_a_local_directory and not beside_a_sidecar"
