# run.sh PACKAGES: runs the scenario as root in an empty directory, which then has the logs.
# The cluster starts on the packages in the directory MAINSTAY_PREVIOUS_DIST_DIR, and is upgraded to those in PACKAGES.
# Without that variable, it starts on copies of the latter with a lower version.
set -eu
here=$(dirname "$(realpath "$0")")

mkdir previous
for package in mainstay-etcd mainstay-client; do
  if [ -n "${MAINSTAY_PREVIOUS_DIST_DIR:-}" ]; then
    cp "$MAINSTAY_PREVIOUS_DIST_DIR/$package"_*.deb previous
  else
    dpkg-deb --raw-extract "$1/$package"_*.deb tree
    sed -i '/^Version:/s/$/~previous/' tree/DEBIAN/control
    dpkg-deb -Znone --build tree previous
    rm -r tree
  fi
done

# The hosts' network has no access to registries.
bash "$here/../disaster/install.sh"
CGO_ENABLED=0 go build -C "$here/../../../clients/go" -trimpath -buildvcs=false -o "$PWD/bin/ledger" ./ledger
PATH=$PWD/bin:$PATH HOST_COUNT=5 exec "$here/../setup/hosts" . "$1" bash "$here/scenario.sh"
