#!/usr/bin/env bash
# A step of dist.sh: copies the sources of the packages to the folder in its argument. A checkout
# may also hold private files, such as deploy/secrets, so only the files that git tracks are copied.
set -euo pipefail
to=$(realpath "$1")
cd "$(dirname "$0")/.."
named=({README,ARCHITECTURE,CHANGELOG,CONTRIBUTING}.md LICENSE-{MIT,APACHE}
  scripts/k6/{http,grpc,plan}.js
  scripts/{load,tune-shards}.sh clients/python/{README.md,LICENSE-{MIT,APACHE},pyproject.toml})

if [[ -e .git ]]; then
  git ls-files -z -- "${named[@]}" ':(glob)*.md' docs deploy proto/ringway clients/python/src
else
  # Unpacked sources have no list of tracked files. Users keep their settings in deploy/, so each of
  # its files is named. A test compares this list with the one above.
  shopt -s globstar
  printf '%s\0' "${named[@]}" docs/**/*.{md,png,svg} proto/ringway/**/*.proto \
    clients/python/src/ringway/{**/*.py,py.typed} \
    deploy/{Dockerfile,{alerts,compose,kubernetes}.yml,{grafana,seccomp}.json,sysusers.conf} \
    deploy/{{pool,server}.env,ringway{,-bridge,-work@}.service} \
    deploy/balancer/{haproxy.cfg,nginx.conf,ringway.toml,shop.py} \
    deploy/debian/{conffiles,control,postinst,postrm,prerm}
fi | xargs -0 cp --no-preserve=mode --parents -t "$to"
find "$to" -name '*.sh' -exec chmod 755 {} +
