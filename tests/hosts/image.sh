#!/usr/bin/env bash
# A step of run.sh: writes the kernel, the initial file system and an empty disk for ARCH.
# Arguments: the folder for them, a release of Debian, the flavour of its kernel, and the program.
set -euo pipefail
umask 022
folder=$(realpath -m "$1") release=$2 flavour=$3 program=$(realpath "$4") sources=$PWD/tests/hosts
. scripts/arch.sh
scripts/setup.sh +cpio +e2fsprogs +xz-utils +debian-archive-keyring
mkdir -p "$folder" && cd "$folder"

# APT gets its own state, so it needs no root and leaves the packages of this host alone.
if [[ ! -e kernel ]]; then
  : "${MIRROR:=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)}"
  : "${MIRROR:?APT knows no mirror of Debian: run apt-get update, or set this to the URL of one}"
  rm -rf apt base && mkdir -p apt/lists/partial base/{bin,modules} && cd apt
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $MIRROR $release main" >list
  own=(-o{Dir::{State,Cache}="$PWD",APT::Architecture{,s}=$debian_arch} -oAcquire::Languages=none
    -oDir::{Etc::SourceList="$PWD/list",Etc::SourceParts=-,State::status=/dev/null})
  apt-get "${own[@]}" -qq --error-on=any update
  image=$(apt-cache "${own[@]}" depends "linux-image-$flavour" | grep -o 'linux-image-[0-9][^>]*')
  apt-get "${own[@]}" -qq download busybox-static "${image%%$'\n'*}"
  for package in *.deb; do dpkg-deb -x "$package" files; done
  find files -path '*/bin/busybox' -exec cp {} ../base/bin \;
  modules='virtio(_ring|_blk|_pci.*)?|ext4|jbd2|mbcache|crc16|crc32c_generic'
  find files -regextype egrep -regex ".*/($modules)\.ko(\.xz)?" -exec cp -t ../base/modules {} +
  find ../base -name '*.xz' -exec unxz {} +
  cp files/boot/vmlinuz-* ../kernel && cd .. && rm -r apt
fi

rm -rf root disk && cp -r base root
install "$sources/init.sh" root/init
install "$sources/checks.sh" root/bin
install "$program" root/bin/ringway
# A given program for this host's architecture may have shared libraries.
for it in $(ldd "$program" 2>/dev/null | grep -o '/[^ ]*'); do install -D "$it" "root$it"; done
(cd root && find . | cpio --quiet --create --format=newc --owner=0:0) >initrd
rm -r root
# Without lazy initialization, the file system does no I/O while the server is idle.
truncate --size=8G disk && mkfs.ext4 -q -E lazy_itable_init=0,root_owner=1000:1000 disk
