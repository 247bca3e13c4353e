# Steps that both RPM packages share. rpm runs the scriptlets of a replacement in this order: pre and post of the new
# package, preun and postun of the old one, then posttrans of the new one. The old package's preun disables and stops
# its service, so the state is recorded in pre and restored in posttrans.

has_systemctl() { command -v systemctl > /dev/null; }

remember_service() {
  if has_systemctl && is_enabled "$1"; then remember "$1.enabled"; fi
  if is_active "$1"; then remember "$1.active"; fi
}

restore_service() {
  if remembered "$1.enabled"; then systemctl --quiet enable "$1" || note "could not enable $1."; fi
  if remembered "$1.active"; then invoke start "$1"; fi
}

remove_service() {
  invoke stop "$1"
  # Disabling a masked unit would remove the administrator's mask.
  if has_systemctl && is_enabled "$1"; then systemctl --quiet --no-reload disable "$1" || note "could not disable $1."; fi
}
