#!/bin/bash
# Moves the stacked store of a kubeadm cluster from etcd to Quorate, or back. See docs/operate/moving-kubeadm.md.
#
# The new store first runs beside the old one, as the static pod etcd-next on the ports 12379 to 12381, with its data in the
# subdirectory `next` of the data directory. The nodes coordinate through keys under /move-store/. Each node records its phase
# in a file, and every phase can be repeated.
set -euo pipefail
shopt -s inherit_errexit
umask 077

usage() {
    cat >&2 <<END
Run each command as root on every control-plane node:
  $0 prepare quorate REPOSITORY/etcd:VERSION    start Quorate beside etcd
  $0 prepare etcd [REPOSITORY/etcd:VERSION]     start etcd beside Quorate
  $0 switch                                     move the data and the API servers; run it on all nodes at the same time
  $0 finish                                     give the new store kubeadm's ports, directory and configuration
  $0 abort                                      remove the new store, if the move is not committed
If the cluster uses kubeadm's --patches, set PATCHES to that directory for prepare.
END
    exit 2
}

manifests=/etc/kubernetes/manifests
state=/var/lib/move-store
units=/etc/systemd/system
keys=/move-store
# Seconds to wait for a pod or a member. A large store may need more.
limit=${WAIT_SECONDS:-300}

# General helpers

say() { echo "$*" >&2; }
fail() { say "error: $*" && exit 1; }
quietly() { "$@" >/dev/null 2>&1; }
kube() { kubectl --kubeconfig /etc/kubernetes/admin.conf --namespace kube-system --request-timeout 10s "$@"; }

# await DESCRIPTION COMMAND...: repeats the command until it succeeds.
await() {
    local what=$1 end=$((SECONDS + limit)) output
    shift
    until output=$("$@" 2>&1); do
        ((SECONDS < end)) || fail "waited $limit s for $what. ${output:+The last error was: $output}"
        sleep 0.2
    done
}

# Replaces a file with standard input, atomically and durably. The kubelet ignores names that begin with a dot.
write() {
    local temporary
    temporary=$(dirname "$1")/.$(basename "$1").new
    cat >"$temporary"
    sync "$temporary"
    mv "$temporary" "$1"
    sync "$(dirname "$1")"
}

phase() { cat $state/phase 2>/dev/null || echo none; }
enter() { echo "$1" | write $state/phase; }

# The two stores

# flag NAME: prints a flag of the member that this node had before the move.
flag() { sed -n "s/^ *- --$1=//p" $state/old.yaml; }

# Reads what `prepare` has recorded. The file `members` has the name and the address of one member on each line.
load() {
    name=$(flag name) data=$(flag data-dir) pki=$(dirname "$(flag trusted-ca-file)")
    export ETCDCTL_CACERT=$pki/ca.crt ETCDCTL_CERT=$pki/healthcheck-client.crt ETCDCTL_KEY=$pki/healthcheck-client.key
    [[ -e $state/members ]] || return 0
    read -r target _ <$state/target
    count=$(wc -l <$state/members)
    address=$(awk -v name="$name" '$1 == name { print $2 }' $state/members)
    mapfile -t others < <(awk -v name="$name" '$1 != name { print $2 }' $state/members)
}

urls() { awk -v port="$1" '{ print "https://" $2 ":" port }' $state/members | paste -sd,; }
at() { quoratectl --endpoints "$1" --dial-timeout 2s --command-timeout "${timeout:-10s}" "${@:2}"; }
old() { at "$(urls 2379)" "$@"; }
new() { at "$(urls 12379)" "$@"; }
# The new store while its members return to the usual ports.
moved() { at "$(urls 2379),$(urls 12379)" "$@"; }

responds() { timeout=2s at "https://$1" member list >/dev/null; }
serves() { at "https://$1" get $keys/probe; }
is_closed() { [[ -z $(ss -Hltn "sport = :$1") ]]; }
process_in() { pgrep -f -- "^etcd .*--data-dir=$1( |\$)"; }
has_exited() { ! process_in "$1"; }
api_is_ready() { kube --server "https://$(sed -n 's/.*advertise-address.endpoint: //p' $manifests/kube-apiserver.yaml | tr -d "'")" get --raw /readyz; }

# Prints the arguments of `quoratectl migrate`, whose source is etcd in both directions.
migrate_arguments() {
    local etcd=2379 quorate=12379
    [[ $target == quorate ]] || etcd=12379 quorate=2379
    printf '%s\n' --endpoints "$(urls $quorate)" --cacert "$ETCDCTL_CACERT" --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY" \
        --source-endpoints "$(urls $etcd)" --source-cacert "$ETCDCTL_CACERT" --source-cert "$ETCDCTL_CERT" --source-key "$ETCDCTL_KEY"
    # API servers never renew a lease, so there is no client to wait for.
    printf '%s\n' --drain-timeout 0s --max-pause 10s
}

migrate() {
    local arguments
    mapfile -t arguments < <(migrate_arguments)
    quoratectl migrate "${arguments[@]}" "$@"
}

# take_turn STORE KEY: waits until no other node executes this step. The turn outlasts an interruption.
take_turn() {
    local holder announced=
    while :; do
        quietly "$1" txn unless "$2" put "$2=$name" || true
        holder=$("$1" get "$2" --print-value-only)
        [[ $holder != "$name" ]] || return 0
        [[ $holder == "$announced" || -z $holder ]] || say "Waiting for $holder. If the command has stopped there, run it again there."
        announced=$holder
        sleep 1
    done
}

# start_proxy PORT DESTINATION: forwards a loopback port, also after a reboot. An API server can thus change its store without a
# restart, and without the kubelet, which is slow to start a pod while the API server has no store.
start_proxy() {
    local program
    for program in {/usr,}/lib/systemd/systemd-socket-proxyd; do [[ ! -x $program ]] || break; done
    printf '[Unit]\nRequires=move-store.socket\nAfter=move-store.socket\n[Service]\nExecStart=%s --connections-max=4096 %s\nLimitNOFILE=65536\n' \
        "$program" "$2" | write $units/move-store.service
    printf '[Socket]\nListenStream=127.0.0.1:%s\nFreeBind=yes\nNoDelay=yes\n[Install]\nWantedBy=sockets.target\n' "$1" |
        write $units/move-store.socket
    chmod 644 $units/move-store.{socket,service}
    systemctl enable --quiet --no-reload move-store.socket
    systemctl daemon-reload
    systemctl restart move-store.service
}

stop_proxy() {
    [[ -e $units/move-store.socket ]] || return 0
    systemctl stop move-store.socket move-store.service
    systemctl disable --quiet move-store.socket
    rm -f $units/move-store.{service,socket}
    systemctl daemon-reload
}

# Manifests and kubeadm's configuration

# Prints the cluster's ClusterConfiguration with the new store's image. Without an image, kubeadm uses its own etcd.
configuration() {
    local image
    read -r _ image <$state/target
    kube get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}' | awk -v image="$image" '
        /^[^ ]/ { in_etcd = $0 == "etcd:" }
        in_etcd && /^    image(Repository|Tag):/ { next }
        { print }
        in_etcd && $0 == "  local:" && match(image, /\/etcd:[^\/]*$/) {
            print "    imageRepository: " substr(image, 1, RSTART - 1)
            print "    imageTag: \"" substr(image, RSTART + 6) "\""
        }'
}

# Lets kubeadm generate the new store's manifest, as an upgrade would.
generate_manifest() {
    {
        configuration
        printf '\n---\napiVersion: %s\nkind: InitConfiguration\n' "$(configuration | sed -n 's/^apiVersion: //p')"
        printf 'localAPIEndpoint: {advertiseAddress: "%s"}\nnodeRegistration: {name: "%s"}\n' "${address//[][]/}" "$name"
    } >$state/kubeadm.yaml
    KUBEADM_INIT_DRYRUN_DIR=$state kubeadm init phase etcd local --dry-run --config $state/kubeadm.yaml \
        ${PATCHES:+--patches "$PATCHES"} >/dev/null
    grep -qx -- " *- --data-dir=$data" $state/etcd.yaml || fail "the ConfigMap kubeadm-config does not have this member's data directory, $data"
    say "The move changes this node's manifest as follows:"
    diff <(grep -v -- '--initial-cluster' $state/old.yaml) <(grep -v -- '--initial-cluster' $state/etcd.yaml) | grep '^[<>]' >&2 || true
}

# manifest INITIAL-CLUSTER STATE: prints the generated manifest with these bootstrap flags.
manifest() {
    sed -e '/- --initial-cluster-state=/d' \
        -e "s|^\( *- --initial-cluster\)=.*|\1=$1\n\1-state=$2|" $state/etcd.yaml
}

# Like `manifest`, for the pod that runs beside the old store. Its label differs, so that kubeadm does not take it for a member.
next_manifest() {
    manifest "$@" | sed -E -e 's/^(  name|    component): etcd$/&-next/' -e "s|(- --data-dir=).*|\1$data/next|" \
        -e 's/(:|[pP]ort: )(2379|2380|2381)(,|$)/\11\2\3/g'
}

# prepare

check_node() {
    local program copies
    for program in quoratectl kubeadm kubectl systemctl ss pgrep; do
        quietly command -v $program || fail "$program is not in the PATH"
    done
    [[ -e $manifests/etcd.yaml ]] || fail "this node has no stacked member: $manifests/etcd.yaml does not exist"
    copies=$(grep -lx ' *component: etcd' $manifests/* | grep -vx $manifests/etcd.yaml || true)
    [[ -z $copies ]] || fail "the kubelet would start the old store from $copies: move that file to another directory"
    grep -qx -- ' *- --etcd-servers=https://127.0.0.1:2379' $manifests/kube-apiserver.yaml ||
        fail "the API server must have --etcd-servers=https://127.0.0.1:2379"
}

record_cluster() {
    local members running=etcd
    rm -rf $state
    mkdir $state
    cp $manifests/etcd.yaml $state/old.yaml
    load
    members=$(at https://127.0.0.1:2379 member list)
    if quietly at https://127.0.0.1:2379 replica status; then running=quorate; fi
    [[ $running != "$1" ]] || fail "the store is already $1"
    ! grep -vE '^\S+ \S+ voter https://[^, ]+:2380 ' <<<"$members" || fail "every member must be a voter with one peer URL on port 2380"
    (($(wc -l <<<"$members") >= 3)) || fail "the cluster must have at least three control-plane nodes"
    for port in 12379 12380 12381 12382; do is_closed $port || fail "port $port is in use"; done
    [[ ! -e $data/next && ! -e $data/replaced ]] || fail "$data/next or $data/replaced exists: move it to another directory"
    echo "$1 $2" >$state/target
    sed -E 's|^\S+ (\S+) voter https://(\S+):2380 .*|\1 \2|' <<<"$members" | LC_ALL=C sort >$state/members
    load
    generate_manifest
    sync -f $state
    enter recorded
}

start_first_member() {
    local peer=https://$address:12380
    old del --prefix $keys/nodes/ >/dev/null
    old del $keys/committed >/dev/null
    if [[ $target == etcd && ! -e $manifests/etcd-next.yaml ]]; then
        rm -rf "$data/next" $state/snapshot.db
        quoratectl --endpoints "$(urls 2379)" backup save $state/snapshot.db >/dev/null
        etcdutl snapshot restore $state/snapshot.db --data-dir "$data/next" --name "$name" --initial-cluster "$name=$peer" \
            --initial-advertise-peer-urls "$peer" >$state/etcdutl.log 2>&1 || fail "etcdutl failed; see $state/etcdutl.log"
        rm $state/snapshot.db
    fi
    next_manifest "$name=$peer" new | write $manifests/etcd-next.yaml
    await "the pod etcd-next-$name" serves "$address:12379"
    # Start at once, because the API servers' leases would expire in the restored etcd after 15 s.
    if [[ $target == etcd ]] && ! systemctl is-active --quiet move-store-sync; then
        local arguments
        mapfile -t arguments < <(migrate_arguments)
        systemd-run --quiet --collect --unit move-store-sync "$(command -v quoratectl)" migrate sync "${arguments[@]}"
    fi
}

is_listed() { new member list | grep -F " https://$address:12380 "; }
add_learner() { is_listed || new member add "$name" --learner --peer-urls "https://$address:12380"; }
promote() { is_listed | grep ' voter ' || new member promote "$name"; }

join_member() {
    local cluster
    if [[ ! -e $manifests/etcd-next.yaml ]]; then
        ! new member list | grep -qF " $name " || fail "the new store is left from an earlier attempt: run abort on every node"
        await "the new store to accept a member" add_learner
        cluster=$(new member list | awk -v name="$name" '{ print ($2 == "(unstarted)" ? name : $2) "=" $4 }' | paste -sd,)
        next_manifest "$cluster" existing | write $manifests/etcd-next.yaml
    fi
    await "the pod etcd-next-$name to catch up" promote
}

prepare() {
    local other
    [[ $1 == etcd && -z $2 || $1 =~ ^(etcd|quorate)$ && $2 =~ ^[^[:space:]]+/etcd:[[:alnum:]._-]+$ ]] || usage
    case $(phase) in
    none | finished)
        check_node
        [[ $1 == quorate ]] || quietly command -v etcdutl || fail "etcdutl is not in the PATH"
        record_cluster "$1" "$2"
        ;;
    recorded | first | joining | prepared)
        [[ $(<$state/target) == "$1 $2" ]] || fail "this node is being prepared for $(<$state/target): run abort on every node first"
        ;;
    *) fail "the move is already committed: run switch and finish" ;;
    esac
    load
    take_turn old $keys/preparing
    if [[ $(phase) == recorded ]]; then
        local role=first
        for other in "${others[@]}"; do if quietly responds "$other:12379"; then role=joining; fi; done
        enter $role
    fi
    case $(phase) in
    first) start_first_member ;;
    joining) join_member ;;
    esac
    start_proxy 12382 127.0.0.1:12379
    await "systemd-socket-proxyd to reach the new member" responds 127.0.0.1:12382
    stop_proxy
    if [[ $target == quorate ]]; then migrate check; fi
    old put "$keys/nodes/prepared/$name" "$(<$state/target)" >/dev/null
    enter prepared
    old del $keys/preparing >/dev/null
    say "Prepared $(nodes old prepared) of $count nodes."
}

# switch

# nodes STORE STEP: prints the number of nodes that have reported this step.
nodes() { "$1" get --prefix "$keys/nodes/$2/" --count-only; }
is_committed() { [[ -n $(timeout=1s new get $keys/committed 2>/dev/null) ]]; }

# Returns as soon as the move is committed. `migrate` can take longer to exit, because the other nodes then stop the old store.
commit() {
    local action=()
    [[ $target == quorate ]] || action=(back)
    migrate "${action[@]}" --switch-command "quoratectl --endpoints '$(urls 12379)' put $keys/committed yes >/dev/null" \
        >/dev/null {lock}>&- &
    while quietly kill -0 $!; do
        if is_committed; then return; fi
        sleep 0.2
    done
    wait $! || is_committed || fail "migrate has failed. Run switch again, or run abort on every node"
}

# Reports that this node is waiting. The key disappears if the command stops.
report_waiting() {
    local lease timeout=1s
    lease=$(old lease grant 10) && old put --lease "$lease" "$keys/nodes/waiting/$name" yes
}

# The first node runs `migrate` once all nodes are waiting. If the old store stays fenced, that node has failed, and another takes over.
await_commit() {
    local output rank accepted=$SECONDS
    rank=$(awk -v name="$name" '$1 == name { print NR }' $state/members)
    say "Waiting until switch runs on all $count nodes."
    until is_committed; do
        if output=$(report_waiting 2>&1); then
            accepted=$SECONDS
            if [[ $rank == 1 && $(nodes old waiting) == "$count" ]]; then commit; fi
        elif [[ $output =~ corrupt\ cluster|demoted|replica ]]; then
            if ((SECONDS - accepted > 5 * rank)) && ! is_committed; then commit; fi
        elif ((SECONDS - accepted > limit)); then
            fail "the old store does not accept writes: $output"
        fi
        sleep 0.3
    done
}

stop_old_member() {
    local process
    rm -f $manifests/etcd.yaml
    sync $manifests
    # Give the kubelet time to notice. A graceful stop would then wait several seconds for the API server's watches to end.
    sleep 1
    if process=$(process_in "$data"); then kill -KILL "$process" || true; fi
    await "the old member to exit" has_exited "$data"
}

# A fenced store still answers reads, so no API server may write to the new store until the old one has lost its quorum.
old_store_is_down() {
    local other running=0
    for other in "${others[@]}"; do if quietly responds "$other:2379"; then running=$((running + 1)); fi; done
    ((2 * running <= count)) || { echo "$running of its members are running. Run switch on their nodes" && false; }
}

check_prepared() {
    local targets
    targets=$(new member list | grep -c ' voter ') || fail "the new store does not respond"
    ((targets == count)) || fail "only $targets of $count nodes are prepared: run prepare on the others"
    targets=$(old get --prefix $keys/nodes/prepared/ --consistency eventual --print-value-only | sort -u)
    [[ $targets == "$(<$state/target)" ]] || fail "the nodes are prepared for different images: run abort on every node"
    await "the pod etcd-next-$name" responds "$address:12379"
}

switch() {
    case $(phase) in
    prepared | committed) load ;;
    switched | emptied | installed) say "This node has already switched." && return ;;
    *) fail "this node is not prepared: run prepare" ;;
    esac
    if [[ $(phase) == prepared ]]; then
        is_committed || check_prepared
        await_commit
        enter committed
    fi
    stop_old_member
    await "the old store to stop" old_store_is_down
    start_proxy 2379 127.0.0.1:12379
    await "the new store" new put "$keys/nodes/switched/$name" yes
    await "the API server" api_is_ready
    enter switched
    wait
    say "The API server on this node uses $target. Run finish on every node."
}

# finish

# move_files FROM TO: moves the files of a store, and leaves the subdirectories that this script has made.
move_files() {
    mkdir -p "$2"
    find "$1" -mindepth 1 -maxdepth 1 ! -name next ! -name replaced ! -name lost+found -exec mv -t "$2" {} +
    sync "$1" "$2"
}

other_members_serve() {
    local other
    for other in "${others[@]}"; do serves "$other:2379" || serves "$other:12379" || return; done
}

remove_next_pod() {
    rm -f $manifests/etcd-next.yaml
    sync $manifests
    await "the pod etcd-next-$name to stop" has_exited "$data/next"
}

has_mirror_pod() { kube get pod "etcd-$name" -o 'jsonpath={.spec.containers[0].image}' | grep -xF "$(sed -n 's/^ *image: //p' $state/etcd.yaml)"; }

restart_member() {
    local port=12379
    if [[ -e $manifests/etcd-next.yaml ]]; then await "the members on the other nodes" other_members_serve; fi
    # The API server uses another node's member meanwhile.
    if quietly responds "${others[0]}:2379"; then port=2379; fi
    start_proxy 2379 "${others[0]}:$port"
    await "the change of the peer URL" moved member update "$name" --peer-urls "https://$address:2380"
    remove_next_pod
    if [[ -e $data/next ]]; then
        move_files "$data/next" "$data"
        rmdir "$data/next"
    fi
    manifest "$(awk '{ print $1 "=https://" $2 ":2380" }' $state/members | paste -sd,)" existing | write $manifests/etcd.yaml
}

finish() {
    case $(phase) in
    switched | emptied | installed) load ;;
    finished) say "This node has already finished." && return ;;
    *) fail "this node has not switched: run switch" ;;
    esac
    if [[ $(phase) == switched ]]; then
        [[ $(nodes new switched) == "$count" ]] || fail "not all nodes have switched: run switch on the others"
        take_turn moved $keys/finishing
        configuration >$state/ClusterConfiguration
        kube create configmap kubeadm-config --from-file $state/ClusterConfiguration --dry-run=client -o json >$state/patch.json
        kube patch configmap kubeadm-config --type merge --patch-file $state/patch.json >/dev/null
        move_files "$data" "$data/replaced"
        enter emptied
    fi
    if [[ $(phase) == emptied ]]; then
        restart_member
        enter installed
    fi
    # The kubelet needs the API server until it has created the mirror pod, and the member needs the port right afterwards.
    await "the pod etcd-$name" has_mirror_pod
    stop_proxy
    await "the member" serves "$address:2379"
    await "the API server" api_is_ready
    if [[ -e $data/replaced ]]; then
        local kept
        kept=$data-replaced-$(date +%Y%m%d-%H%M%S)
        mv "$data/replaced" "$kept"
        say "The old member's files are in $kept."
    fi
    if moved member list | grep -q ':12380 '; then
        moved txn if "$keys/finishing=$name" del $keys/finishing >/dev/null || true
        say "This node has finished. Run finish on the remaining nodes."
    else
        moved del --prefix $keys/ >/dev/null
        say "All nodes have finished. The store is $target."
    fi
    enter finished
}

# abort

abort() {
    case $(phase) in
    none | finished) say "No move is in progress on this node." && return ;;
    recorded | first | joining | prepared) load ;;
    *) fail "the move is already committed: run switch and finish" ;;
    esac
    ! is_committed || fail "the move is already committed: run switch and finish"
    # The old store accepts a write only if the move is not committed.
    quietly old del "$keys/nodes/waiting/$name" || migrate abort || true
    old del "$keys/nodes/prepared/$name" >/dev/null || fail "the move may already be committed: run switch and finish"
    quietly old txn if "$keys/preparing=$name" del $keys/preparing || true
    quietly systemctl stop move-store-sync || true
    stop_proxy
    enter recorded
    remove_next_pod
    rm -rf "$data/next" $state
    say "Removed the new member from this node."
}

case ${1:-}/$# in
prepare/[23] | switch/1 | finish/1 | abort/1) ;;
*) usage ;;
esac
((EUID == 0)) || fail "run this command as root"
exec {lock}>/run/move-store.lock
flock --nonblock "$lock" || fail "another command of this script is running on this node"
# Variables of the caller must not redirect quoratectl.
unset timeout "${!ETCDCTL_@}" "${!QUORATE_@}"
if [[ $1 == prepare ]]; then prepare "$2" "${3:-}"; else "$1"; fi
