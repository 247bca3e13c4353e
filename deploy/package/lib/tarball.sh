# Moves a member that was installed from the tarball to the package's binaries.
units="$root/etc/systemd/system"

is_from_setup() { [ -f "$1" ] && head -n 1 "$1" | grep -q '^# Written by etcdctl setup'; }

# Prints the etcd binary that the last of these unit files names.
binary_in() {
  cat "$@" 2> /dev/null | sed -n 's|^ExecStart=[-+@!:]*\(/[^ ]*\).*|\1|p' | tail -n 1 | sed -n '\|/etcd$|p'
}

# Changes only the units that etcdctl setup has written. If the binary was swapped for upstream's, that was on purpose.
adopt_tarball() {
  drop_in="$units/etcd.service.d/50-setup.conf"
  old=$(binary_in "$drop_in")
  if is_from_setup "$drop_in" && [ -n "$old" ] && [ "$old" != /usr/bin/etcd ] &&
    { [ ! -e "$root$old" ] || "$root$old" --version 2> /dev/null | grep -q Mainstay; }; then
    # The drop-in is last, so that an interrupted installation repeats all steps.
    if is_from_setup "$units/etcd.service"; then
      link="$units/multi-user.target.wants/etcd.service"
      if [ -L "$link" ]; then ln -sfn /usr/lib/systemd/system/etcd.service "$link"; fi
      rm "$units/etcd.service"
    fi
    for unit in "$units/etcd-certs.service" "$drop_in"; do
      if is_from_setup "$unit"; then sed -i "s|\([=+]\)${old%/*}/etcd|\1/usr/bin/etcd|" "$unit"; fi
    done
    remember tarball
    note "etcd.service now runs /usr/bin/etcd. Delete etcd, etcdctl and etcdutl in ${old%/*}, which may hide the package's."
  fi
  old=$(binary_in "$units/etcd.service" "$units"/etcd.service.d/*.conf)
  if [ -n "$old" ] && [ "$(readlink -f "$root$old")" != "$(readlink -f "$root/usr/bin/etcd")" ]; then
    note "warning: etcd.service runs $old, not this package's /usr/bin/etcd. To see where that is set, run: systemctl cat etcd"
  fi
}
