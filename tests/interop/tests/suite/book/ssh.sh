#!/usr/bin/env bash
# Stands in for `ssh MACHINE COMMAND` in the pages of the book. A machine is a folder, and its service is a background
# process with the variables of the packaged unit. The unit's user, sandbox and automatic restarts are not imitated.
set -eu

unit=$(dirname "$0")/../../../../../packaging/kvorum.service
name=$1
machine=$HOME/.machines/$name
shift
unset KVORUMCTL_CERTS_DIR KVORUMCTL_ENDPOINTS XDG_CONFIG_HOME
export HOME=$machine
mkdir -p "$machine/etc/default" "$machine/etc/systemd/system" "$machine/var/lib/kvorum"
cd "$machine"
touch etc/default/kvorum

with_own_paths() {
    sed -E "s,(/etc|/var/lib)/,$machine&,g"
}

run_service() { # [ARGUMENT...]
    set -a
    eval "$({ sed -n 's/^Environment=//p' "$unit" && cat etc/default/kvorum; } | with_own_paths)"
    unset ETCD_NAME
    kvorum-service "$@" &
    echo $! >pid
    wait || true
    rm pid
    rmdir running
}

start_service() { # [ARGUMENT...]
    mkdir running 2>/dev/null || return 0
    run_service "$@" </dev/null >>log 2>&1 &
    while [[ -d running && ! -s pid ]]; do sleep 0.05; done
}

stop_service() {
    if [[ -s pid ]]; then kill "$(<pid)" || true; fi
    while [[ -d running ]]; do sleep 0.05; done
}

systemctl() {
    case "${*/--no-block/}" in
    "start "*kvorum | "enable --now "*kvorum) start_service ;;
    "stop kvorum" | "disable --now kvorum") stop_service ;;
    daemon-reload) ;;
    "restart kvorum") stop_service && start_service ;;
    *) echo "ssh.sh does not imitate: systemctl $*" >&2 && return 1 ;;
    esac
}

# `kvorum init` and `kvorum join` find no real service, so they run as the service's process. The machine mN has the
# address 127.0.0.N.
kvorum() {
    stop_service
    : >log
    start_service "$@" --name "$name" --address "127.0.0.${name#m}:$CLIENT_PORT"
    until grep -q 'ready to serve client requests' log; do
        [[ -d running ]] || { cat log && return 1; }
        sleep 0.05
    done
}

# Installing the package restarts the service. The programs stay the same.
apt-get() {
    systemctl restart kvorum
}

chown() {
    true
}

eval "$(with_own_paths <<<"$*")"
