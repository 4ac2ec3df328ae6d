# For scripts that compare what a client prints about a server with what it prints about etcd. Source it from the folder
# that has `responses.txt`, the output for etcd 3.7.1.

folder=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$folder"' EXIT
client_url=http://127.0.0.1:23379

# Starts a new server without data. Without an argument, builds kvorum.
start_server() { # a program with etcd's flags
    local server=${1:-} peer=http://127.0.0.1:23380
    if [[ -z $server ]]; then
        cargo build --package kvorum-server
        server=$(cargo metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')/debug/kvorum
    fi
    "$server" --data-dir "$folder/data" --listen-client-urls $client_url --advertise-client-urls $client_url \
        --listen-peer-urls $peer --initial-advertise-peer-urls $peer --initial-cluster default=$peer \
        >"$folder/server.log" 2>&1 &
    curl --silent --output /dev/null --retry 30 --retry-delay 1 --retry-connrefused $client_url/health
}

# Runs a client and fails if its output is not the expected.
compare() { # command
    "$@" >"$folder/responses.txt" 2>"$folder/client.log" || cat "$folder/client.log" >&2
    diff responses.txt "$folder/responses.txt"
    echo "all $(wc -l <responses.txt) lines are the same as for etcd"
}
