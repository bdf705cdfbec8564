#!/bin/sh
# Builds libSQL as a shared library that Python's sqlite3 module can use: build.sh OUTPUT
set -eu

for program in cargo cc; do
    command -v $program >/dev/null ||
        { echo "error: $program was not found; install Rust 1.85 or newer and a C compiler" >&2; exit 1; }
done
target=$(mktemp -d)
trap 'rm -rf "$target"' EXIT

# fdatasync skips the file's timestamps, which makes a commit cheaper. The broker uses none of the removed extensions.
export LIBSQLITE3_FLAGS="-DHAVE_FDATASYNC=1 -USQLITE_ENABLE_FTS3 -USQLITE_ENABLE_FTS5 -USQLITE_ENABLE_RTREE"
cargo build --release --locked --manifest-path "$(dirname "$0")/Cargo.toml" --target-dir "$target"
# The layout of the target directory depends on the version of Cargo.
archive=$(find "$target" -name liblibsql.a)
mkdir -p "$(dirname "$1")"
cc -shared -s -o "$1" -Wl,-soname,libsqlite3.so.0 -Wl,-Bsymbolic -Wl,--no-undefined \
    -Wl,--whole-archive "$archive" -Wl,--no-whole-archive -lm -ldl -lpthread
