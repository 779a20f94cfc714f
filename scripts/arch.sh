#!/usr/bin/env bash
# Is sourced by other scripts, and reads ARCH. Sets `arch` and `debian_arch` to its two names, and
# `cross` to the prefix of its compiler and binutils, which is empty for this host's architecture.
case ${ARCH:-$(uname -m)} in
  x86_64 | amd64) arch=x86_64 debian_arch=amd64 ;;
  aarch64 | arm64) arch=aarch64 debian_arch=arm64 ;;
  *) echo "${ARCH:-$(uname -m)} is not supported: set ARCH to x86_64 or aarch64" >&2; exit 2 ;;
esac
[[ $arch == "$(uname -m)" ]] && cross= || cross=$arch-linux-gnu-
