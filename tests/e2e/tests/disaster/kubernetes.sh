# A kube-apiserver without nodes, and ConfigMaps whose expected state is a directory with one file for each.
export KUBECONFIG=$PWD/kubeconfig KUBECACHEDIR=$PWD/kubectl-cache

step() { echo "=== [$SECONDS s] $*"; }

# Clients of Kubernetes back off for longer than `eventually` waits.
await() {
  local deadline=$((SECONDS + 300))
  until "$@" &> attempt.log; do
    ((SECONDS < deadline)) || { echo "timed out: $*" && return 1; }
    sleep 0.5
  done
}

# run_apiserver CERTIFICATES ENDPOINTS [FLAG...]: starts the process in the background.
run_apiserver() {
  kube-apiserver --etcd-servers "$2" --etcd-cafile "$1/ca.crt" --etcd-certfile "$1/client.crt" --etcd-keyfile "$1/client.key" \
    --etcd-compaction-interval 3s --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none \
    --cert-dir serving --token-auth-file tokens.csv --service-cluster-ip-range 10.96.0.0/16 --service-account-issuer test \
    --service-account-key-file service-accounts.key --service-account-signing-key-file service-accounts.key "${@:3}" &>> apiserver.log &
}

# The first start, with the same arguments.
start_apiserver() {
  openssl genrsa -out service-accounts.key 2048
  echo 'admin-token,admin,admin,system:masters' > tokens.csv
  run_apiserver "$@"
  kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority serving/apiserver.crt
  kubectl config set-credentials admin --token admin-token
  kubectl config set-context test --cluster test --user admin --namespace app
  kubectl config use-context test
  await kubectl get --raw /readyz
  kubectl create namespace app
  mkdir expected
}

# write NAME VALUE
write() {
  local verb=create
  [ ! -e "expected/$1" ] || verb=replace
  printf '{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "%s"}, "data": {"value": "%s"}}' "$1" "$2" |
    kubectl $verb --validate=false --filename -
  echo "$1=$2" > "expected/$1"
}

delete() {
  kubectl delete configmap "$1" --wait=false
  rm "expected/$1"
}

is_expected() { LC_ALL=C sort "$1" | diff <(LC_ALL=C sort expected/*) -; }

apiserver_has_expected_state() {
  kubectl get configmaps --request-timeout 10s -o 'jsonpath={range .items[*]}{.metadata.name}={.data.value}{"\n"}{end}' > listed &&
    is_expected listed
}

await_expected_state() {
  await apiserver_has_expected_state
  await is_expected informer.cache
}
