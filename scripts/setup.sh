#!/usr/bin/env bash
# Installs what a fresh Debian or Ubuntu lacks, and needs root only then. Arguments say for what:
# `build`, `test` (default), `others` (tests that need other programs), `python`, `bridge`, +PACKAGE
set -euo pipefail
cd "$(dirname "$0")/.."
PATH+=:/usr/sbin:/sbin missing=() purposes=" ${*:-test} "

have() { command -v "$1" >/dev/null 2>&1; }
need() { for it in "$@"; do have "${it%:*}" || missing+=("${it#*:}"); done; } # PROGRAM[:PACKAGE]
for it; do [[ $it != +* ]] || dpkg -s "${it#+}" &>/dev/null || missing+=("${it#+}"); done
[[ $purposes == " python " ]] || have cc || missing+=(gcc libc6-dev)
[[ $purposes == " build " ]] || need python3
if [[ $purposes == *" others "* ]]; then
  need curl openssl h2load:nghttp2-client valgrind tmux ip:iproute2 promtool:prometheus \
    systemd-analyze:systemd mkfs.ext4:e2fsprogs mkfs.xfs:xfsprogs mkfs.btrfs:btrfs-progs \
    go:golang-go node:nodejs npm redis-server nats-server beanstalkd rabbitmq-server \
    unshare:util-linux mount modprobe:kmod haproxy nginx:nginx-light
  elixir -e ':jiffy.encode(1)' &>/dev/null || missing+=(elixir erlang-jiffy)
  ! grep -q '^ID=debian' /etc/os-release || need chromium chromedriver:chromium-driver
fi
if [[ $purposes == *" bridge "* ]]; then
  need make nats-server
  pkg-config --exists openssl zlib 2>&- || missing+=(pkg-config libssl-dev zlib1g-dev)
fi
if [[ $purposes == *" python "* ]]; then # its tests use a database server, and Redis as a stranger
  need redis-server curl openssl git
  compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || need initdb:postgresql
fi
[[ $purposes != *@(python|bridge|dist|others)* ]] || python3 -c 'import ensurepip' 2>&- ||
  missing+=(python3-venv)

if ((${#missing[@]})); then
  echo "setup: missing packages: ${missing[*]}"
  have apt-get || { echo "setup: no apt-get here: install them, then run again" >&2; exit 1; }
  ((EUID == 0)) && sudo=() || sudo=(sudo)
  have "${sudo[0]:-env}" || { echo "setup: as root: apt-get install ${missing[*]}" >&2; exit 1; }
  "${sudo[@]}" apt-get update -qq
  "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive \
    apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
fi
[[ $purposes != *" others "* ]] || { scripts/schemas.sh; scripts/sqs.sh; }
[[ $purposes != " python " ]] || exit 0
have cargo ||
  { echo "setup: Rust is missing: install stable Rust with rustup, then run again" >&2; exit 1; }
wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
found=$(rustc --version | cut -d' ' -f2)
if [[ $(printf '%s\n' "$wanted" "$found" | sort -V | head -1) != "$wanted" ]]; then
  echo "setup: Rust $found is too old, $wanted or newer is needed; run: rustup update stable" >&2
  exit 1
fi
