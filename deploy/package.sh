#!/usr/bin/env bash
# `package.sh PROGRAMS OUT [KIND…]` makes the files of a release in the folder OUT, from z4 and z4t in the folder
# PROGRAMS. It consumes a task with each package. The kinds are the functions below; the default is all of them.
# On Linux, it refuses programs that don't run on the oldest glibc that we support. `make portable` builds ones that do.
#
# Two settings are for tests. FAST_COMPRESSION=1 makes larger files in much less time, and ANY_GLIBC=1 accepts the
# programs of an ordinary build. DEB_REVISION=N gives the Debian package a revision, which apt sorts after the version.
#
# A Mac can make `sbom archive wheel`. It needs the GNU tools that .github/workflows/release.yml installs.
set -euo pipefail
umask 022
mkdir -p "$2"
programs=$(realpath "$1") out=$(realpath "$2") work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$(dirname "$0")/.."
tools=${Z4_TOOLS:-${XDG_CACHE_HOME:-$HOME/.cache}/z4-tools}/real/release
[[ $(uname) == Darwin || -n ${ANY_GLIBC:-} ]] || deploy/portable.sh check "$(uname -m)" "$programs"
version=$("$programs/z4" --version | cut -d' ' -f2)
if [[ $(uname) == Darwin ]]; then
  name=z4-$version-macos-$(uname -m)
  # Rust builds for macOS 11, the first version for Apple silicon.
  wheel_platform=macosx_11_0_$(uname -m)
else
  name=z4-$version-linux-$(uname -m)
  glibc=$(objdump -T "$programs"/{z4,z4t} | grep -o 'GLIBC_[0-9.]*' | cut -d_ -f2 | sort -V | tail -1)
  wheel_platform=manylinux_${glibc/./_}_$(uname -m)
fi
tree=$work/$name
export PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_QUIET=1
fast=${FAST_COMPRESSION:-}
# A server would take it for a misspelt setting.
unset Z4_TOOLS

# What all packages have, laid out as in /usr.
collect() {
  local share=$tree/share
  mkdir -p "$tree/bin" "$share"/{man/man1,doc/z4,bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
  for program in z4 z4t; do
    install --strip "$programs/$program" "$tree/bin"
    "$programs/$program" __manual "$share/man/man1"
    "$programs/$program" completions bash >"$share/bash-completion/completions/$program"
    "$programs/$program" completions zsh >"$share/zsh/vendor-completions/_$program"
    "$programs/$program" completions fish >"$share/fish/vendor_completions.d/$program.fish"
  done
  rm -f "$share"/man/man1/*-help*
  sed -i 's/^.SH EXTRA/.SH EXAMPLES/' "$share"/man/man1/*
  gzip -9n "$share"/man/man1/*
  cp -r README.md CHANGELOG.md SECURITY.md docs "$share/doc/z4"
  mkdir "$share/z4"
  cp deploy/prometheus/alerts.yml "$share/z4"
  cp deploy/grafana/z4.json "$share/z4/grafana.json"
  { cat LICENSE-MIT LICENSE-APACHE; deploy/dependencies.py licences; } >"$share/doc/z4/copyright"
  deploy/dependencies.py sbom >"$share/doc/z4/z4.cdx.json"
}

# Each package has this file too.
sbom() {
  cp "$tree/share/doc/z4/z4.cdx.json" "$out/$name.cdx.json"
  testing/e2e/real-programs/install "$tools-cyclonedx" cyclonedx
  "$tools-cyclonedx/bin/python" - "$out/$name.cdx.json" <<END
import sys
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
sys.exit(JsonStrictValidator(SchemaVersion.V1_5).validate_str(open(sys.argv[1]).read()))
END
}

archive() {
  tar cf - --transform s/vendor-completions/site-functions/ --owner 0 --group 0 -C "$work" "$name" |
    gzip ${fast:+-1} >"$out/$name.tar.gz"
  deploy/try.sh "$tree/bin"
}

deb() {
  local root=$work/deb version=$version${DEB_REVISION:+-$DEB_REVISION} architecture
  architecture=$(dpkg --print-architecture)
  install -D -t "$root/DEBIAN" deploy/debian/{postinst,prerm}
  install -Dm644 -t "$root/etc/z4" deploy/debian/z4.toml
  install -Dm644 -t "$root/lib/systemd/system" deploy/debian/z4.service
  cp -r "$tree" "$root/usr"
  echo /etc/z4/z4.toml >"$root/DEBIAN/conffiles"
  cat >"$root/DEBIAN/control" <<END
Package: z4
Version: $version
Architecture: $architecture
Maintainer: ${DEBEMAIL:-The authors of z4}
Installed-Size: $(du -sk "$root" | cut -f1)
Depends: libc6 (>= $glibc), passwd
Recommends: ca-certificates
Section: database
Priority: optional
Description: distributed database for tasks
 z4 stores tasks on a majority of disks, and delivers them to workers on time.
END
  # Ubuntu's default is zstd, which Debian can't unpack before version 12.
  dpkg-deb --root-owner-group -Zxz -z1 ${fast:+-Znone} --build "$root" "$out" >/dev/null
  dpkg-deb --extract "$out/z4_${version}_$architecture.deb" "$work/unpacked"
  deploy/try.sh "$work/unpacked/usr/bin"
  "$work/unpacked/usr/bin/z4" server --config "$work/unpacked/etc/z4/z4.toml" --check-config >/dev/null
  testing/e2e/real-programs/install "$tools" systemd
  systemd-analyze security --offline=true --threshold=20 "$root/lib/systemd/system/z4.service" | tail -1
}

# Two wheels: pip takes the one with the programs where they can run, and the client alone elsewhere.
wheel() {
  local bin=$work/venv/bin root=$work/z4db-$version
  python3 -m venv "$work/venv"
  cp -r clients/python "$work"
  "$bin/pip" install --no-compile wheel pytest
  "$bin/pip" wheel --no-deps --wheel-dir "$out" "$work/python"
  "$bin/wheel" unpack --dest "$work" "$out/z4db-$version-py3-none-any.whl" >/dev/null
  install -D -t "$root/z4db-$version.data/scripts" "$tree"/bin/*
  cp "$tree/share/doc/z4/copyright" "$root/z4db-$version.dist-info/LICENSE"
  install -Dm644 -t "$root/z4db-$version.dist-info/sboms" "$tree/share/doc/z4/z4.cdx.json"
  sed -i "s/-any$/-$wheel_platform/; s/Purelib: true/Purelib: false/" "$root"/*.dist-info/WHEEL
  # `wheel pack` has no option for the compression level.
  "$bin/python" -c "import runpy, zlib; ${fast:+zlib.Z_DEFAULT_COMPRESSION = 0;} runpy.run_module('wheel', run_name='__main__')" \
    pack --dest-dir "$out" "$root" >/dev/null
  "$bin/pip" install --no-compile "$out/z4db-$version-py3-none-$wheel_platform.whl"
  "$bin/python" -c 'import sys, z4; assert "z4_kombu" in sys.modules, "the wheel lacks z4_kombu.pth"'
  # Many projects make warnings errors, and our plugin must not fail their tests.
  echo 'def test_nothing(): pass' >"$work/test_nothing.py"
  "$bin/pytest" --quiet -W error "$work/test_nothing.py"
  deploy/try.sh "$bin"
}

# The clients for TypeScript and Go, with their references. Their pages of the guide try them.
clients() (
  local languages=${tools%/real/release}/languages
  .ci/languages "$languages"
  PATH=$languages/bin:$PATH
  node clients/typescript/build.ts "$work/clients"
  clients/go/package.sh "$work/clients" "$version"
  Z4_BINARY=$tree/bin/z4 node clients/guides.ts "$work/clients"
  cp -r "$work/clients"/{"z4db-$version.tgz","z4-go-$version.tar.gz",reference} "$out"
)

image() (
  local image docker=$PWD/docker
  image=$(sed -n 's/^  repository: //p' deploy/helm/z4/values.yaml):$version
  cd "$(mktemp -d -p "$work")"
  "$docker/build.sh" "$programs" "$image" "$tree"/share/doc/z4/{copyright,z4.cdx.json}
  "$docker/try.sh" "$image"
  docker save "$image" | gzip >"$out/$name.image.tar.gz"
)

chart() {
  testing/e2e/real-programs/install "$tools" release
  "$tools/bin/helm" lint --quiet --strict deploy/helm/z4 --set monitoring.secretName=a,backup.claim=b,backup.keySecret=c,backup.credentialsSecret=d \
    --set oidc.issuer=https://e,oidc.clientId=f,oidc.clientSecret=g,oidc.kubernetesIssuer=https://h
  "$tools/bin/helm" package deploy/helm/z4 --version "$version" --app-version "$version" --destination "$out" >/dev/null
}

site() {
  testing/e2e/real-programs/install "$tools" release
  "$tools/bin/mdbook" build docs --dest-dir "$out/site"
}

workflows() {
  testing/e2e/real-programs/install "$tools" release
  "$tools/bin/actionlint" .github/workflows/*
}

# The client, the library, and the crates that they need. Cargo builds each from its package.
crates() {
  local packages
  mapfile -t packages < <(cargo tree -p z4-client -p z4-embed -p z4-api --edges normal --prefix none | grep -o '^z4[a-z-]*' | sort -u)
  cargo package --quiet --allow-dirty "${packages[@]/#/--package=}"
  install -Dm644 -t "$out/crates" "${CARGO_TARGET_DIR:-target}"/package/*-"$version".crate
}

collect
shift 2
for kind in ${*:-sbom archive deb wheel clients image chart site workflows crates}; do
  echo "== $kind"
  $kind
done
cd "$out"
find . -maxdepth 1 -name 'z4*' -printf '%P\n' | sort | xargs -r sha256sum | tee SHA256SUMS
