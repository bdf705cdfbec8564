# shellcheck shell=bash
# Runs make targets without stopping at a failure, and prints a summary when the shell exits. Source it with Bash.

reports=$(mktemp -d)
touch "$reports/durations" "$reports/failures" "$reports/background"

# Run one target. Further arguments are passed to make.
stage() {
    local start=$SECONDS status log=$reports/$1.log
    echo "==> make $*"
    if make "$@" 2>&1 | tee "$log"; [ "${PIPESTATUS[0]}" = 0 ]; then
        status=passed
    else
        status=FAILED
        # These are the lines of pytest's summary. A target that fails before its tests start has none.
        { grep -aE '^(FAILED|ERROR) [^ ]+\.py' "$log" || echo "see its output above"; } |
            cut -c1-300 | sed "s/^/$1: /" >>"$reports/failures"
    fi
    {
        printf '%-16s %5d s  %s\n' "$1" $((SECONDS - start)) $status
        sed -n 's/^Stage took /    /p' "$log"
    } | tee -a "$reports/durations"
}

stages() {
    local target
    for target; do
        stage "$target"
    done
}

# The output of a background job is also printed after a timeout, so that it shows how far the job got.
summarize() {
    local status=$?
    cat "$reports/background"
    printf '\n%s\n%-16s %5d s\n' "$(cat "$reports/durations")" total $SECONDS
    if [ -s "$reports/failures" ]; then
        printf '\nFailures:\n%s\n' "$(cat "$reports/failures")"
        status=1
    fi
    rm -r "$reports"
    exit $status
}

trap summarize EXIT
