#!/usr/bin/env bash
# Builds the images and pushes them to a registry. It needs only Docker or Podman.
set -euo pipefail

usage() {
    cat <<'EOF'
Usage: images/push.sh REGISTRY TAG [BUILD_FLAG...]

Build the AnvilMQ images and push them. The image named anvilmq contains every program, and is pushed as
REGISTRY/anvilmq:TAG. The others are pushed as REGISTRY/anvilmq-IMAGE:TAG.
Any further arguments are passed to `docker build` or `podman build`.

Environment variables:
  ENGINE         docker or podman (default: the first of them that works)
  ARCHITECTURES  CPU architectures of your nodes: amd64, arm64 or "amd64 arm64" (default: amd64)
  IMAGES         Images to build: anvilmq, operator, broker or worker (default: "operator broker worker")

Example:
  IMAGES=anvilmq images/push.sh registry.example.com/team "$(git rev-parse --short HEAD)"
EOF
}

fail() {
    echo "error: $1" >&2
    exit 2
}

select_engine() {
    for engine in ${ENGINE:-docker podman}; do
        if "$engine" info >/dev/null 2>&1; then return; fi
    done
    fail "cannot use ${ENGINE:-docker or podman}; install and start it, then check it with '${ENGINE:-docker} info'"
}

# Usage: push_index NAME IMAGE...
# Combines pushed images under one name, from which each node selects its own architecture.
push_index() {
    local name=$1 list=localhost/anvilmq-index:$$ status=0
    shift
    if [[ $engine == docker ]]; then
        docker buildx imagetools create --tag "$name" "$@"
    else
        podman manifest create "$list" "${@/#/docker://}" >/dev/null
        podman manifest push --all "$list" "docker://$name" || status=$?
        podman manifest rm "$list" >/dev/null
        return $status
    fi
}

if [[ ${1:-} == -h || ${1:-} == --help ]]; then usage; exit; fi
if [[ $# -lt 2 ]]; then usage >&2; exit 2; fi
registry=${1%/} tag=$2
shift 2
architectures=${ARCHITECTURES:-amd64}
images=${IMAGES:-operator broker worker}

# Docker would push a name without a host to Docker Hub.
[[ $registry =~ ^[a-z0-9.-]+(:[0-9]+)?(/[a-z0-9._-]+)*$ && ${registry%%/*} =~ [.:]|^localhost$ ]] ||
    fail "REGISTRY must be a lowercase host with an optional path, such as registry.example.com/team, got '$registry'"
[[ $tag =~ ^[A-Za-z0-9_][A-Za-z0-9._-]{0,121}$ ]] ||
    fail "TAG must be up to 122 letters, digits, dots, hyphens and underscores, such as 1.0.2, got '$tag'"
[[ "$architectures " =~ ^((amd64|arm64)\ +)+$ ]] ||
    fail "ARCHITECTURES must list amd64 or arm64, separated by spaces, got '$architectures'"
[[ "$images " =~ ^((anvilmq|operator|broker|worker)\ +)+$ ]] ||
    fail "IMAGES must list anvilmq, operator, broker or worker, separated by spaces, got '$images'"
[[ ${ENGINE:-docker} =~ ^(docker|podman)$ ]] || fail "ENGINE must be docker or podman, got '$ENGINE'"
select_engine

root=$(dirname "$0")/..
for image in $images; do
    name=$registry/anvilmq-$image:$tag dockerfile=$root/images/$image/Dockerfile
    if [[ $image == anvilmq ]]; then name=$registry/anvilmq:$tag dockerfile=$root/images/Dockerfile; fi
    variants=()
    for architecture in $architectures; do
        echo "Building $name for $architecture" >&2
        "$engine" build --platform "linux/$architecture" --file "$dockerfile" \
            --tag "$name-$architecture" "$@" "$root" >&2 ||
            fail "cannot build $image for $architecture; if the cause is 'exec format error', install qemu-user-static"
        "$engine" push "$name-$architecture" >&2 ||
            fail "cannot push $name-$architecture; check that the repository exists, and run '$engine login ${registry%%/*}'"
        variants+=("$name-$architecture")
    done
    push_index "$name" "${variants[@]}" >&2
    echo "Pushed $name"
done
