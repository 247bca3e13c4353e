#!/bin/bash
# compose.sh BINARIES: runs the services that compose.rs has written to ./services, each with its own network and mounts.
# It must itself run in new network, mount and PID namespaces.
set -eEu
root=$(realpath "$(dirname "$0")/../../..") work=$PWD
# shellcheck source=/dev/null
. "$root/tests/e2e/tests/packages/machine/checks.sh"
trap 'echo "failed in line $LINENO: $BASH_COMMAND"; tail -n 5 "$work"/services/*/log' ERR
mapfile -t services < <(ls services)
declare -A pids members addresses
next_address=2

mount --bind "$1" /usr/local/bin
mount -t tmpfs tmpfs /var/lib
touch hosts && chmod 644 hosts && mount --bind hosts /etc/hosts
ip link add bridge type bridge && ip address add 172.18.0.1/24 dev bridge && ip link set bridge up

# instruction SERVICE NAME: the arguments of an instruction in the last stage of the Dockerfile.
instruction() { tac "$work/services/$1/Dockerfile" | sed -n "s/^$2 //p; /^FROM /q"; }

# enter SERVICE COMMAND...: replaces the shell with a command that has the image's user, and only the service's environment.
enter() {
  local service=$1 user environment
  shift
  user=$(instruction "$service" USER)
  mapfile -t environment < "$work/services/$service/environment"
  exec nsenter --target "${pids[$service]}" --net --mount --setuid "${user%:*}" --setgid "${user#*:}" \
    env -i -C "$(instruction "$service" WORKDIR)" PATH=/usr/local/bin "${environment[@]}" "$@"
}
inside() { (enter "$@"); }

# Creates the namespaces of a container. Every container gets a new address, as it may with Docker.
create() {
  local service=$1 volume target pid
  { read -r volume && read -r target; } < "$work/services/$service/volume"
  sh -c "$(instruction "$service" RUN)"
  [ -d "$work/volume-$volume" ] || cp -a "$target" "$work/volume-$volume"
  unshare --net --mount sh -c 'mount --bind "$1" "$2" && exec sleep infinity' - "$work/volume-$volume" "$target" &
  pid=$! pids[$service]=$! addresses[$service]=172.18.0.$((++next_address))
  eventually grep -qx sleep "/proc/$pid/comm"
  ip link add "veth$next_address" type veth peer name eth0 netns "$pid"
  ip link set "veth$next_address" master bridge up
  nsenter --target "$pid" --net sh -ec \
    "ip address add ${addresses[$service]}/24 dev eth0; ip link set eth0 up; ip link set lo up"
  echo "${addresses[$service]} $service" >> "$work/hosts"
}

up() {
  local service words
  echo '127.0.0.1 localhost' > "$work/hosts"
  for service in "${services[@]}"; do
    create "$service"
    mapfile -t words < "$work/services/$service/command"
    enter "$service" "${words[@]}" &>> "$work/services/$service/log" &
    members[$service]=$!
  done
  for service in "${services[@]}"; do check eventually is_healthy "$service"; done
}

is_healthy() {
  local words
  mapfile -t words < "$work/services/$1/check"
  inside "$1" "${words[@]}"
}

# Sends SIGTERM to the members of these services, and removes their containers.
stop() {
  local service
  for service; do kill "${members[$service]}" "${pids[$service]}"; done
}

docker() {
  case "$*" in
    'compose up --wait') up ;;
    'compose exec '*) inside "${@:3}" ;;
    'compose down') stop "${services[@]}" && wait ;;
    *) echo "docker $* is not simulated" >&2 && return 1 ;;
  esac
}

cd "$root"
eval "$(sed -n '/^## Docker Compose/,/^```$/p' docs/start/install.md | sed '1,/^```sh/d; $d')"
cd "$work"
check test -z "$(jobs -pr)"

docker compose up --wait
for service in "${services[@]}"; do
  # A published port is forwarded to the container's address, not to its loopback interface.
  endpoint=${addresses[$service]}:$(< "services/$service/port")
  check test "$(/usr/local/bin/etcdctl --endpoints "$endpoint" get greeting --print-value-only)" = hello
done
check test "$(inside etcd1 etcdctl member list | grep -c ', started, ')" = 3
stop etcd2 etcd3
check eventually not is_healthy etcd1
finish
