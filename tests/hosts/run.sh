#!/usr/bin/env bash
# Tries the program on other kernels and processors in QEMU; see docs/internals/testing.md.
# The arguments choose guests. PROGRAM_X86_64 and PROGRAM_AARCH64 are used in place of new builds.
set -euo pipefail
cd "$(dirname "$0")/../.."
PATH+=:/usr/sbin:/sbin failed=
declare -A guests=( # architecture, Debian's release, its kernel, CPUs, processor
  [5.10]="x86_64 bullseye cloud-amd64 4 Westmere"
  [6.1]="x86_64 bookworm cloud-amd64 12 Westmere"
  [6.12]="x86_64 trixie cloud-amd64 4 Westmere"
  [aarch64]="aarch64 bookworm cloud-arm64 4 cortex-a72"
  [aarch64-16k]="aarch64 trixie arm64-16k 4 neoverse-n1"
)
mapfile -t all < <(printf '%s\n' "${!guests[@]}" | sort -V)

boot() { # runs a phase of checks.sh
  timeout --foreground 30m "qemu-system-$ARCH" -accel tcg -M $machine -cpu "$cpu" -smp "$cpus" \
    -m 2G -nodefaults -nic none -display none -serial stdio -no-reboot -kernel "$folder/kernel" \
    -initrd "$folder/initrd" -drive "file=$folder/disk,format=raw,if=virtio" \
    -append "console=$console quiet panic=-1 tsc=reliable mitigations=off -- $1" \
    ${QEMU_FLAGS:-} </dev/null |
    tee "$folder/$1.log" && grep -q "^$1: passed" "$folder/$1.log"
}

for name in "${@:-${all[@]}}"; do
  [[ ${guests[$name]:-} ]] || { echo "hosts: no guest $name; choose from ${all[*]}" >&2; exit 64; }
  read -r ARCH release kernel cpus cpu <<<"${guests[$name]}"
  export ARCH
  case $ARCH in
    x86_64) machine=q35 console=ttyS0 package=qemu-system-x86 ;;
    aarch64) machine=virt console=ttyAMA0 package=qemu-system-arm ;;
  esac
  command -v "qemu-system-$ARCH" >/dev/null || scripts/setup.sh +$package
  given=PROGRAM_${ARCH^^} folder=${CARGO_TARGET_DIR:-target}/hosts/$name
  program=${!given:-$(scripts/static.sh ringway)/ringway}
  tests/hosts/image.sh "$folder" "$release" "$kernel" "$program"
  started=$SECONDS verdict=passed
  { boot serve && boot recover; } || verdict=FAILED failed+=" $name"
  echo "hosts: $name $verdict in $((SECONDS - started)) s"
done
echo "hosts: failed guests:${failed:- none}"
[[ -z $failed ]]
