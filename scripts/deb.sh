#!/usr/bin/env bash
# A step of dist.sh: makes a Debian package from the folder of the archive.
# Arguments: that folder, the version, the level of gzip, and the file to write.
set -euo pipefail
tree=$1 version=$2 level=$3 package=$4 root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
cd "$(dirname "$0")/../deploy"
. ../scripts/arch.sh
chmod 755 "$root"

put() { install -D --mode="${3:-644}" "$1" "$root/$2"; }
put "$tree/ringway" usr/bin/ringway 755
put "$tree/completions/ringway" usr/share/bash-completion/completions/ringway
put "$tree/completions/_ringway" usr/share/zsh/vendor-completions/_ringway
put "$tree/completions/ringway.fish" usr/share/fish/vendor_completions.d/ringway.fish
for unit in ringway.service ringway-work@.service; do
  put <(sed '/^Exec/s|/usr/local/bin/|/usr/bin/|' $unit) usr/lib/systemd/system/$unit
done
put sysusers.conf usr/lib/sysusers.d/ringway.conf
put server.env etc/default/ringway
put pool.env etc/ringway/pools/example
# Not in /usr/share/doc, which small images leave out: Prometheus reads its rules from here.
mkdir -p "$root/usr/share/ringway"
cp -r "$tree"/{*.md,docs,deploy,proto,scripts} "$root/usr/share/ringway"
put <(cat "$tree"/LICENSE-*) usr/share/doc/ringway/copyright

sums=$(cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum)
size=$(du -sk "$root" | cut -f1)
put <(echo "$sums") DEBIAN/md5sums
fields="Version: $version\nArchitecture: $debian_arch\nInstalled-Size: $size"
put <(sed "1a $fields" debian/control) DEBIAN/control
put debian/conffiles DEBIAN/conffiles
for script in postinst prerm postrm; do put debian/$script DEBIAN/$script 755; done
dpkg-deb --root-owner-group -Zgzip "-z$level" --build "$root" "$package" >/dev/null
