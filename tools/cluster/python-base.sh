#!/bin/sh
# Adds Python to a Debian file system, laid out as in the official python:slim image: python-base.sh PREFIX ROOT
# PREFIX is a conda environment that contains Python.
set -eu
prefix=$1 root=$2
version=$("$prefix/bin/python" -c 'import sysconfig; print(sysconfig.get_python_version())')
stdlib=lib/python$version

# Python uses Debian's libraries, including OpenSSL and SQLite. Debian 13 has no mpdecimal, and its Expat is too old.
cd "$prefix"
cp -a --parents bin/python bin/python3 "bin/python$version" "$stdlib" lib/libexpat.so.* lib/libmpdec.so.* "$root/usr/local"

cd "$root/usr/local"
sed -i "s|$prefix|/usr/local|g" "$stdlib"/_sysconfig*.*
ln -s /usr/share/zoneinfo share/zoneinfo
# conda's pip has no launcher for this location.
rm -r "$stdlib"/site-packages/*
chroot "$root" /usr/local/bin/python3 -m ensurepip --default-pip
chroot "$root" /usr/local/bin/python3 -c 'import _decimal, bz2, ctypes, lzma, pyexpat, readline, sqlite3, ssl'
find "$stdlib" -name __pycache__ -prune -exec rm -r {} +
