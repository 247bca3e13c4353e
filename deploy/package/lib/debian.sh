# Steps that both Debian packages share.
share="$root/usr/share/mainstay-etcd"

# create_settings NAME MODE. The files in /etc/default are not conffiles: every real member has edited them, and dpkg
# would stop an unattended installation to ask which version to keep.
create_settings() {
  if [ ! -e "$root/etc/default/$1" ] && [ -f "$share/$1.default" ]; then
    install -D -m "$2" "$share/$1.default" "$root/etc/default/$1"
  fi
}

# Settings that the administrator wrote stay with the data, which a purge does not delete either.
purge_settings() {
  if ! has_settings "$root/etc/default/$1" && ! dpkg-query --search "/etc/default/$1" > /dev/null 2>&1; then
    rm -f "$root/etc/default/$1"
  fi
}

# Another package may provide a unit of the same name by now. Its links must stay.
purge_unit() {
  if [ -e "$root/usr/lib/systemd/system/$1" ] || [ -e "$root/lib/systemd/system/$1" ]; then return 0; fi
  if command -v deb-systemd-helper > /dev/null; then deb-systemd-helper purge "$1" > /dev/null; fi
  rm -f "$root/etc/systemd/system/multi-user.target.wants/$1"
}

# An upgrade restarts only what is running. Any other installation starts what is enabled.
resume() {
  if [ -n "$2" ] && ! remembered first-start; then restart_if_running "$1"; else start_if_enabled "$1"; fi
}
