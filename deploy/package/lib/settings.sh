# Finds the directories that etcd.service uses, by the rules of systemd and etcd: the unit and its drop-ins, their
# environment files, the command line, and etcd's configuration file. The new binaries are not unpacked yet, and the
# old ones may be gone, so neither can be used for this.
drop_ins="$root/etc/systemd/system/etcd.service.d"

# Prints the path of the unit file that a package installed, if there is one.
vendor_unit() {
  for unit in "$root/usr/lib/systemd/system/etcd.service" "$root/lib/systemd/system/etcd.service"; do
    if [ -f "$unit" ]; then echo "$unit" && return 0; fi
  done
}

# Prints the unit and its drop-ins. $stock_unit has the distribution's defaults, for a package that is already removed.
unit_text() {
  unit="$root/etc/systemd/system/etcd.service"
  if [ ! -f "$unit" ]; then
    unit=$(vendor_unit)
    grep -qs '^EnvironmentFile=' "$unit" || echo "$stock_unit"
  fi
  [ -z "$unit" ] || cat "$unit"
  for unit in "$drop_ins"/*.conf; do
    if [ -f "$unit" ]; then echo && cat "$unit"; fi
  done
}

# setting KEY prints one of these:
#   data      the data directory
#   wal       the WAL directory, if it is separate
#   log       the directories of log files, one per line
#   emulated  the value of ETCD_EMULATED_VERSION
#   indirect  "yes" if a script or a configuration file may hide the real directories
setting() {
  unit_text | root="$root" host="$(uname -n)" awk -v wanted="$1" '
    function trim(text) { sub(/^[ \t\r]+/, "", text); sub(/[ \t\r]+$/, "", text); return text }

    # Splits at unquoted blanks and removes quotes. Sets `unclosed` if the text ends inside quotes.
    function words(text, out, separators,    n, i, c, word, started) {
      n = 0; word = ""; unclosed = ""; started = 0
      for (i = 1; i <= length(text); i++) {
        c = substr(text, i, 1)
        if (c == "\\" && unclosed != "\047") { word = word substr(text, ++i, 1); started = 1 }
        else if (unclosed != "") { if (c == unclosed) unclosed = ""; else word = word c }
        else if (c == "\"" || c == "\047") { unclosed = c; started = 1 }
        else if (index(separators, c)) { if (started) out[++n] = word; word = ""; started = 0 }
        else { word = word c; started = 1 }
      }
      if (started) out[++n] = word
      return n
    }

    function specifiers(text) {
      gsub(/%H/, ENVIRON["host"], text); gsub(/%[pN]/, "etcd", text)
      gsub(/%S/, "/var/lib", text); gsub(/%E/, "/etc", text); gsub(/%L/, "/var/log", text)
      return text
    }

    function assign(text,    at) {
      if ((at = index(text, "=")) > 0) env[trim(substr(text, 1, at - 1))] = substr(text, at + 1)
    }

    function read_environment(path,    line, more, at, value, parts) {
      while ((getline line < path) > 0) {
        if (line ~ /^[ \t]*[#;]/ || (at = index(line, "=")) == 0) continue
        value = trim(substr(line, at + 1))
        for (;;) {
          unclosed = ""
          if (value ~ /^["\047]/) words(value, parts, "")
          if (value !~ /\\$/ && unclosed == "" || (getline more < path) <= 0) break
          if (!sub(/\\$/, "", value)) value = value " "
          value = value more
        }
        if (value ~ /^["\047]/) value = words(trim(value), parts, "") ? parts[1] : ""
        assign(substr(line, 1, at) value)
      }
      close(path)
    }

    function expand(text,    result, name) {
      result = ""
      while (match(text, /[$][{][A-Za-z_0-9]+[}]|[$][A-Za-z_0-9]+/)) {
        name = substr(text, RSTART, RLENGTH); gsub(/[${}]/, "", name)
        result = result substr(text, 1, RSTART - 1) env[name]
        text = substr(text, RSTART + RLENGTH)
      }
      return result text
    }

    function read_command(text,    n, m, i, j, count, raw, more, args, name) {
      n = words(text, raw, " \t")
      if (n >= 3 && raw[1] ~ /sh$/ && raw[2] ~ /^-.*c$/) { n = words(raw[3], raw, " \t"); indirect = 1 }
      for (i = 1; i <= n && raw[i] !~ /(^|\/)etcd$/; i++) continue
      if (i > n) indirect = 1
      for (i = i > n ? 2 : i + 1; i <= n; i++) {
        if (raw[i] !~ /^[$][A-Za-z_0-9]+$/) args[++count] = expand(raw[i])
        else { m = words(expand(raw[i]), more, " \t"); for (j = 1; j <= m; j++) args[++count] = more[j] }
      }
      for (i = 1; i <= count; i++) {
        name = args[i]
        if (!sub(/^--?/, "", name)) continue
        if ((j = index(name, "=")) > 0) flag[substr(name, 1, j - 1)] = substr(name, j + 1)
        else flag[name] = args[i + 1]
      }
    }

    # Reads top-level keys of YAML, and of JSON. A configuration file replaces all flags and variables.
    function read_configuration(path,    line, key, value, parts, in_logs) {
      for (key in flag) flag[key] = ""
      indirect = 1
      while ((getline line < path) > 0) {
        sub(/(^|[ \t])#.*/, "", line)
        if (in_logs && line ~ /^[ \t]*-/) { sub(/-/, "", line); flag["log-outputs"] = flag["log-outputs"] "," line; continue }
        in_logs = 0
        for (key in variable) {
          if (!match(line, "(^|[{,][ \t]*|^[ \t]*\")[\"\047]?" key "[\"\047]?[ \t]*:")) continue
          value = trim(substr(line, RSTART + RLENGTH))
          if (key == "log-outputs") { in_logs = 1; gsub(/\[|\]/, "", value); flag[key] = value }
          else flag[key] = words(value, parts, value ~ /^["\047]/ ? ",} \t" : "") ? parts[1] : ""
        }
      }
      close(path)
    }

    function absolute(path) { return path ~ /^\// ? path : directory "/" path }

    /^[ \t]*[#;]/ { next }
    { $0 = pending $0; pending = "" }
    /\\[ \t]*$/ { sub(/\\[ \t]*$/, " "); pending = $0; next }
    (at = index($0, "=")) > 0 {
      key = trim(substr($0, 1, at - 1)); value = specifiers(trim(substr($0, at + 1)))
      if (key == "ExecStart") command = value
      if (key == "WorkingDirectory") { directory = value; sub(/^-/, "", directory); sub(/\/+$/, "", directory) }
      if (key == "UnsetEnvironment") unset = value == "" ? "" : unset " " value
      if (key == "EnvironmentFile") { if (value == "") files = 0; else { sub(/^-/, "", value); file[++files] = value } }
      if (key == "Environment") {
        if (value == "") for (name in env) env[name] = ""
        n = words(value, list, " \t")
        for (i = 1; i <= n; i++) assign(list[i])
      }
    }

    END {
      for (i = 1; i <= files; i++) read_environment(ENVIRON["root"] file[i])
      n = words(unset, list, " \t")
      for (i = 1; i <= n; i++) env[list[i]] = ""
      variable["name"] = "ETCD_NAME"; variable["data-dir"] = "ETCD_DATA_DIR"; variable["wal-dir"] = "ETCD_WAL_DIR"
      variable["config-file"] = "ETCD_CONFIG_FILE"; variable["log-outputs"] = "ETCD_LOG_OUTPUTS"
      for (key in variable) flag[key] = env[variable[key]]
      read_command(command)
      if (flag["config-file"] != "") read_configuration(ENVIRON["root"] absolute(flag["config-file"]))
      if (flag["data-dir"] == "") flag["data-dir"] = (flag["name"] == "" ? "default" : flag["name"]) ".etcd"
      if (wanted == "data") print absolute(flag["data-dir"])
      if (wanted == "wal" && flag["wal-dir"] != "") print absolute(flag["wal-dir"])
      if (wanted == "emulated") print env["ETCD_EMULATED_VERSION"]
      if (wanted == "indirect" && indirect) print "yes"
      n = wanted == "log" ? words(flag["log-outputs"], list, ", \t") : 0
      for (i = 1; i <= n; i++) if (list[i] ~ /^\/./ && sub(/\/[^\/]*$/, "", list[i])) print list[i]
    }'
}
