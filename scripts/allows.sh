#!/usr/bin/env bash
# Asks whether the host allows a feature that tests need, and loads its kernel module if necessary.
# The exit status is 0 if it does, and 77 if it refuses; then the output has the reason. Any other
# status means that the probe has failed, for example because a tool is missing.
set -euo pipefail
export LC_ALL=C

refused() { echo "$1"; exit 77; }
# Runs a command. Only these errors of the kernel count as a refusal.
attempt() {
  local said status=0 errors='Operation not permitted|Permission denied|Read-only file system'
  errors+='|unshare failed: (No space left|Invalid argument|Function not implemented)'
  said=$("$@" 2>&1) && return || status=$?
  ((status == 1)) && [[ $said =~ $errors ]] && refused "$said"
  echo "$1 has failed with status $status: $said" >&2
  exit 1
}
load() {
  ! grep -qs "/$1\.ko" "/lib/modules/$(uname -r)/modules.dep" || attempt modprobe "$1"
}
has_btrfs() { local known; known=$(</proc/filesystems) || exit 1; [[ $known == *btrfs* ]]; }

case ${1:-} in
  io_uring) exec "$(dirname "$0")/sandbox.py" has-io-uring ;;
  root) ((EUID == 0)) || refused "this user is not root" ;;
  namespaces) attempt unshare --map-root-user --net --mount true ;;
  loop-devices)
    hash mount
    attempt unshare --mount true
    [[ -e /dev/loop-control ]] || load loop
    [[ -w /dev/loop-control ]] || refused "/dev/loop-control is missing or not writable" ;;
  btrfs)
    hash mount
    attempt unshare --mount true
    has_btrfs || load btrfs
    # A container has no modules, but this mount, which always fails, makes its host load one.
    has_btrfs || unshare --mount mount -t btrfs /dev/null /tmp 2>/dev/null || true
    has_btrfs || refused "the kernel has no Btrfs" ;;
  control-groups)
    [[ -w /sys/fs/cgroup/memory || -w /sys/fs/cgroup/cgroup.subtree_control ]] ||
      refused "/sys/fs/cgroup is missing or not writable" ;;
  *) echo "allows: '${1:-}' is not a feature; this script lists them" >&2; exit 2 ;;
esac
