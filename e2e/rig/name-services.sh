#!/bin/bash
# Checks that no released program loads a name service module of the system that it runs on.
#
# `cargo xtask test debian-13` runs this script in a Debian 13 root, with the programs in PATH and without a network.
set -u
export SSL_CERT_FILE=/mnt/ca-certificates.crt
ip link set lo up
hostname member
mount -t tmpfs tmpfs /tmp
cd /tmp || exit 2
printf '127.0.0.1 localhost known.test\n' > hosts
printf 'nameserver 127.0.0.1\noptions timeout:1 attempts:1\n' > resolv.conf
touch nsswitch.conf
for file in hosts resolv.conf nsswitch.conf; do
    [ -f "/etc/$file" ] || { rm -f "/etc/$file"; touch "/etc/$file"; }
    mount --bind "$file" "/etc/$file" || exit 2
done

# A name that is in no file. Only systemd's modules resolve it.
unknown=member.localhost
cat > kubeconfig <<YAML
{apiVersion: v1, kind: Config, current-context: c, users: [{name: u, user: {}}],
 contexts: [{name: c, context: {cluster: c, user: u}}], clusters: [{name: c, cluster: {server: "http://$unknown:6443"}}]}
YAML
cat > adapter.yaml <<YAML
{listen: "127.0.0.1:7400", insecure: true, database: {url: "postgres://user@$unknown/shop"}, statements: {one: {sql: "SELECT 1"}}}
YAML

passed=0 failed=0
# expect STATUSES TEXT COMMAND...: the command must end with one of the statuses, and print the text.
expect() {
    local statuses=$1 text=$2
    shift 2
    "$@" > output 2>&1
    local status=$?
    if [[ $status == @($statuses) ]] && grep -qi "$text" output; then
        passed=$((passed + 1))
    else
        failed=$((failed + 1))
        printf 'FAILED with `%s`: `%s` ended with status %s:\n%s\n' "$(head -n 1 nsswitch.conf)" "$*" "$status" "$(tail -n 5 output)"
    fi
}
member() {
    local limit=$1 peers=$2
    timeout "$limit" quorate-node --name a --data-dir "$(mktemp -d)" --initial-cluster "$peers" \
        --listen-peer-urls http://127.0.0.1:2380 --initial-advertise-peer-urls http://known.test:2380 \
        --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://known.test:2379
}

for hosts in 'files myhostname' 'myhostname resolve [!UNAVAIL=return] files dns' 'files dns myhostname'; do
    printf 'hosts: %s\npasswd: systemd files\ngroup: systemd files\n' "$hosts" > nsswitch.conf
    getent hosts "$unknown" > /dev/null || { echo "the system does not resolve $unknown with: $hosts"; exit 2; }
    # The operator, the adapter and the member keep trying, so `timeout` may end them with status 124.
    expect '1|2' "$unknown" quoratectl --endpoints "http://$unknown:2379" --dial-timeout 1s --command-timeout 2s get a
    expect '1|2' 'quorate' env KUBECONFIG=kubeconfig kubectl-quorate status orders
    expect '1|124' 'connect' env KUBECONFIG=kubeconfig timeout 3 quorate-operator run
    expect '1|124' 'lookup' timeout 3 quorate-postgres --config adapter.yaml
    expect '124' 'started' member 3 "a=http://known.test:2380,b=http://$unknown:2381"

    member 120 a=http://known.test:2380 > member.log 2>&1 &
    for _ in $(seq 600); do quoratectl get a > /dev/null 2>&1 && break; sleep 0.1; done
    expect 0 OK quoratectl --endpoints http://known.test:2379 put a b
    kill "$(pidof quorate-node)"
    wait
done
echo "$passed passed, $failed failed"
[ "$failed" = 0 ]
