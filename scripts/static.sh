#!/usr/bin/env bash
# Builds the packages in its arguments without shared libraries, and prints the folder of their
# programs. ARCH is x86_64 or aarch64, and by default that of this host.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/arch.sh
triple=$arch-unknown-linux-gnu

scripts/setup.sh build >&2
if [[ $cross ]]; then
  scripts/setup.sh "+gcc-${arch/_/-}-linux-gnu" "+libc6-dev-$debian_arch-cross" >&2
  [[ -d $(rustc --print target-libdir --target "$triple") ]] || rustup target add "$triple" >&2
  linker=CARGO_TARGET_${arch^^}_UNKNOWN_LINUX_GNU_LINKER
  export "$linker=${!linker:-${cross}gcc}"
fi
# This replaces any flags for this host's processor, so the programs run on all of the architecture.
RUSTFLAGS="-C target-feature=+crt-static" cargo build --profile shipped --locked \
  --target "$triple" "${@/#/--package=}"
echo "${CARGO_TARGET_DIR:-target}/$triple/shipped"
