#!/usr/bin/env bash
# Changes one member of a running cluster between etcd and Kvorum, and makes sure before and after that the cluster is
# whole: docs/migration.md says when to use which command. Endpoints, certificates and user are taken from
# etcdctl's variables (ETCDCTL_ENDPOINTS, ETCDCTL_CACERT, ETCDCTL_CERT, ETCDCTL_KEY, ETCDCTL_USER, ETCDCTL_PASSWORD).
#
#   migrate.sh check                              wait until the cluster is whole
#   migrate.sh in-place STOP START [CHECK]        stop a member, start the other program on its data
#   migrate.sh add NAME PEER_URL START [CHECK]    add a member, start it, make it a voter; repeat it to continue
#   migrate.sh remove NAME STOP                   hand leadership on if NAME has it, stop it, remove it from the cluster
#
# A member that was added but never started has no name: give its peer URL to `remove`.
#
# STOP, START and CHECK are shell commands, e.g. "ssh m1 systemctl stop etcd". CHECK runs `kvorum --check` with the member's
# flags on its machine; if it fails, nothing is changed. On the way back to etcd, CHECK is `true`. START and CHECK of `add`
# find NAME and INITIAL_CLUSTER in their environment. MIGRATE_CTL is the tool to ask with (kvorumctl; etcdctl 3.5 or later
# does as well, with curl), MIGRATE_PATIENCE the seconds that anything may take (120).
set -euo pipefail

ctl=${MIGRATE_CTL:-kvorumctl}
patience=${MIGRATE_PATIENCE:-120}

usage() {
    sed -n '6,9s/^#   //p' "$0" >&2
    exit 2
}

# The values of one field, as `-w fields` prints them, one a line and each once.
values() {
    sed -n "s/^\"$1\" : //p" <<<"$2" | sort -u
}

# Asks these endpoints.
ask() {
    local endpoints=$1
    shift
    env -u ETCDCTL_ENDPOINTS -u KVORUMCTL_ENDPOINTS "$ctl" --endpoints="$endpoints" "$@"
}

# The list of members $1 without the one that has the name or the peer URLs $2.
without() {
    awk -F', ' -v member="$2" 'member == "" || ($3 != member && $4 != member)' <<<"$1"
}

# Column $3 of the member in the list $1 that has the name or the peer URLs $2.
cell() {
    awk -F', ' -v member="$2" -v column="$3" 'member != "" && ($3 == member || $4 == member) { print $column }' <<<"$1"
}

# The client URLs of the members in a list.
endpoints() {
    awk -F', ' '{ printf "%s%s", comma, $5; comma = "," }' <<<"$1"
}

# Fails and says what is wrong, unless the cluster is whole: every member started, votes, is healthy and without an alarm, all
# follow one leader, and at the newest revision that any of them knows all of them hold the same. The member with the name or
# the peer URLs $1 may be in any state.
whole() {
    local members others statuses revision hashes
    members=$("$ctl" member list 2>&1) || { echo "no list of members: $members"; return 1; }
    members=$(without "$members" "${1:-}")
    others=$(endpoints "$members")
    if grep -q ', unstarted, ' <<<"$members"; then echo "a member was never started: $members"; return 1; fi
    if grep -q ', true$' <<<"$members"; then echo "a member is a learner: $members"; return 1; fi
    statuses=$(ask "$others" endpoint status -w fields 2>&1) || { echo "a member has no status: $statuses"; return 1; }
    case $(values Leader "$statuses") in
    0 | *$'\n'*) echo "the members do not follow one leader: $statuses"; return 1 ;;
    esac
    [[ $(values Errors "$statuses") == "[]" ]] || { echo "a member reports $(values Errors "$statuses")"; return 1; }
    ask "$others" endpoint health >/dev/null 2>&1 || { echo "a member is not healthy"; return 1; }
    revision=$(values Revision "$statuses" | sort -n | tail -1)
    hashes=$(ask "$others" endpoint hashkv --rev "$revision" -w fields 2>&1) || { echo "no hash: $hashes"; return 1; }
    case $(values Hash "$hashes") in
    *$'\n'*) echo "the members hold different data at revision $revision: $hashes"; return 1 ;;
    esac
}

# Runs a command until it succeeds, and leaves what it printed in `answer`.
await() {
    local began=$SECONDS
    until answer=$("$@" 2>&1); do
        if ((SECONDS - began > patience)); then
            echo "migrate.sh: not within $patience s: $answer" >&2
            exit 1
        fi
        sleep 0.2
    done
}

# The permissions of the role $2 at the member with the client URLs $1, one a line: type, key and range end, with tabs between.
permissions() {
    ask "${1%%,*}" role get -w fields -- "$2" | sed -nE 's/^"(PermType|Key|RangeEnd)" : +//p' | paste - - -
}

# Names the roles that have more than 12 permissions, several with the same start key. A grant for such a role can have another
# effect in etcd than in Kvorum; crates/store/src/auth/risks.rs has the same rule. Fails if the members already have different
# rights for a role that is that large, or that shares a start key.
compare_roles() {
    local list names name role urls own count shared key rights first
    list=$("$ctl" member list) && names=$("$ctl" role list -w fields) || return 1
    while read -r name; do
        printf -v role %b "$(sed -E 's/^"|"$//g; s/\\"/"/g' <<<"$name")"
        first='' key=''
        while read -r urls; do
            own=$(permissions "$urls" "$role") || return 1
            count=$(wc -l <<<"$own")
            shared=$(cut -f2 <<<"$own" | LC_ALL=C sort | LC_ALL=C uniq -d | sed -n 1p)
            [[ -n $first$shared ]] || ((count > 12)) || break
            ((count <= 12)) || key=${key:-$shared}
            rights=$(awk -F'\t' '$1 ~ /READ/ { print "read", $2, $3 } $1 ~ /WRITE/ { print "write", $2, $3 }' <<<"$own" | LC_ALL=C sort -u)
            if [[ ${first:=$rights} != "$rights" ]]; then
                echo "the members disagree about these rights of the role $name. Revoke each permission, and grant it again:"
                printf '%s\n' "$first" "$rights" | LC_ALL=C sort | LC_ALL=C uniq -u
                return 1
            fi
        done < <(awk -F', ' '$5 != "" && $6 != "true" { print $5 }' <<<"$list")
        [[ -z $key ]] || echo "at risk: the role $name has more than 12 permissions, and several start at the key $key"
    done < <(sed -n 's/^"Roles" ://p' <<<"$names" | grep -oE '"([^"\\]|\\.)*"')
}

# Warns of the roles at risk if the command $1 says that the cluster may have members of both programs.
check_roles() {
    local risks
    await compare_roles
    risks=$(grep '^at risk: ' <<<"$answer") && "$1" || return 0
    echo "$risks" >&2
    echo "migrate.sh: while etcd and Kvorum form one cluster, a grant that reduces the rights of such a role can make the data diverge." \
        "Run \`role revoke-permission\` before each such grant, or move permissions with the same start key to separate roles" >&2
}

has_etcd() {
    local now
    ! now=$(programs 2>&1) || [[ $now == *" now runs etcd "* ]]
}

has_peers() {
    (($(members | wc -l) > 1))
}

# $1 is as for check_roles.
check() {
    await whole
    check_roles "${1:-has_etcd}"
    echo "the cluster is whole"
}

# Runs what the operator gave.
operate() {
    echo "$1"
    bash -c "$2" || { echo "migrate.sh: failed: $2" >&2; exit 1; }
}

# Runs the operator's call of `kvorum --check`; only the operator knows the member's machine and flags. Without one, a person
# must agree, and a script gets a warning.
check_member() {
    local reply
    if [[ -n $1 ]]; then
        operate "checking the member's settings and data" "$1"
        return
    fi
    echo "migrate.sh: no CHECK command was given, so kvorum --check has not seen this member" >&2
    [[ -t 0 ]] || return 0
    read -rp "Continue without it? [y/N] " reply
    [[ $reply == [yY]* ]] || { echo "migrate.sh: nothing was changed" >&2; exit 1; }
}

# The list of members. A cluster that just changed may need more than one attempt to answer.
members() {
    await "$ctl" member list
    echo "$answer"
}

# Column $2 of the member that has the name or the peer URLs $1.
member() {
    cell "$(members)" "$1" "$2"
}

# Which program answers at the client URL $1. Both report a version of etcd, but only Kvorum has `top` and metrics of its own.
program() {
    local version said name=etcd
    version=$(ask "$1" endpoint status -w fields) || return 1
    if "$ctl" help 2>&1 | grep -E '^ +top ' >/dev/null; then
        said=$(ask "$1" top --once 2>&1) && name=Kvorum || (($? == 4)) || { echo "$said" >&2; return 1; }
    else
        said=$(curl -fsSm 10 ${ETCDCTL_CACERT:+--cacert "$ETCDCTL_CACERT"} ${ETCDCTL_CERT:+--cert "$ETCDCTL_CERT"} \
            ${ETCDCTL_KEY:+--key "$ETCDCTL_KEY"} "$1/metrics") || { echo "no metrics: let MIGRATE_CTL be kvorumctl" >&2; return 1; }
        [[ $said != *$'\nkvorum_'* ]] || name=Kvorum
    fi
    echo "$name $(values Version "$version" | tr -d '"')"
}

# A line for each member, such as `8e9e05c52164694d now runs etcd 3.7.1`.
programs() {
    local list id urls name
    list=$("$ctl" member list) || return 1
    while read -r id urls; do
        name=$(program "${urls%%,*}") || return 1
        echo "$id now runs $name"
    done < <(awk -F', ' '{ print $1, $5 }' <<<"$list" | sort)
}

# Prints the members that run another program than in $1, and fails if there is none. Another version is no other program.
changed_programs() {
    local now
    now=$(programs) || return 1
    grep -vF "$(cut -d' ' -f1-4 <<<"$1")" <<<"$now" || { echo "every member runs the same program as before: see STOP and START"; return 1; }
}

statuses() {
    await ask "$(endpoints "$(members)")" endpoint status -w fields
    echo "$answer"
}

# The compacted revision and the hash of some member at revision $1; nothing if that is compacted.
hash_at() {
    { ask "$(members | awk -F', ' 'NR == 1 { print $5 }')" endpoint hashkv --rev "$1" -w json 2>/dev/null || true; } |
        sed -n 's/.*"hash":\([0-9]*\)\(,"compact_revision":[-0-9]*\)\{0,1\}.*/\2 \1/p'
}

lost() {
    echo "migrate.sh: $1. Stop the member that was started, and compare its --data-dir and --wal-dir with those before" >&2
    exit 1
}

in_place() {
    local ran before after field old new revision old_hash new_hash
    check has_peers
    check_member "$3"
    await programs
    ran=$(grep ' now runs ' <<<"$answer")
    before=$(statuses)
    revision=$(values Revision "$before" | sort -n | tail -1)
    old_hash=$(hash_at "$revision")
    operate "stopping" "$1"
    operate "starting" "$2"
    # First, because the old program may still answer.
    await changed_programs "$ran"
    ran=$answer
    await whole
    after=$(statuses)
    for field in ClusterID MemberID; do
        [[ $(values $field "$after") == "$(values $field "$before")" ]] || lost "these are not the same members as before"
    done
    for field in Revision RaftIndex; do
        old=$(values $field "$before" | sort -n | tail -1)
        new=$(values $field "$after" | sort -n | tail -1)
        ((new >= old)) || lost "data are missing: $field went back from $old to $new"
    done
    new_hash=$(hash_at "$revision")
    # Hashes are comparable only without a compaction in between.
    if [[ -n $old_hash && -n $new_hash && ${new_hash% *} == "${old_hash% *}" && $new_hash != "$old_hash" ]]; then
        lost "the data at revision $revision are not those from before"
    fi
    echo "$ran"
    echo "the cluster is whole"
}

# A cluster that just changed takes no further change for some seconds. One whose answer got lost must not be asked for twice.
add_learner() {
    local list
    list=$("$ctl" member list 2>&1) || { echo "$list"; return 1; }
    grep -qF ", $1," <<<"$list" || "$ctl" member add "$2" --learner --peer-urls="$1"
}

# Whether the member with the peer URLs $1 runs. A learner refuses a login, which is an answer too.
runs() {
    local urls said
    urls=$(member "$1" 5)
    [[ -n $urls ]] || return 1
    said=$(ask "${urls%%,*}" endpoint status 2>&1) || [[ $said == *"not supported for learner"* ]]
}

# An earlier run may have ended after any step, so each step first looks whether it is done.
add() {
    local name=$1 peer_url=$2 listed_name listed_url
    await whole "$peer_url"
    listed_name=$(member "$peer_url" 3)
    listed_url=$(member "$name" 4)
    if [[ ${listed_name:-$name} != "$name" || ${listed_url:-$peer_url} != "$peer_url" ]]; then
        echo "migrate.sh: another member has the name $name or the peer URL $peer_url; nothing was changed" >&2
        exit 1
    fi
    # The new member is not in the list yet, or without its name if an earlier run has added it.
    INITIAL_CLUSTER=$(members | awk -F', ' -v url="$peer_url" -v name="$name" '
        $4 != url { n = split($4, urls, ","); for (i = 1; i <= n; i++) printf "%s=%s,", $3, urls[i] }
        END { n = split(url, urls, ","); for (i = 1; i <= n; i++) printf "%s=%s%s", name, urls[i], i < n ? "," : "" }')
    export NAME=$name INITIAL_CLUSTER
    if ! runs "$peer_url"; then
        check_roles true
        check_member "$4"
        await add_learner "$peer_url" "$name"
        operate "starting $name" "$3"
    fi
    await promote "$(member "$peer_url" 1)"
    check
}

# Refused until the member has what the leader has. One whose answer got lost is a voter already.
promote() {
    local list
    list=$("$ctl" member list 2>&1) || { echo "$list"; return 1; }
    ! grep -q "^$1,.*, true$" <<<"$list" || "$ctl" member promote "$1"
}

# Hands leadership on if the member with the name or the peer URLs $1 has it.
hand_on_leadership() {
    local list id others statuses heir
    list=$("$ctl" member list 2>&1) || { echo "$list"; return 1; }
    id=$(cell "$list" "$1" 1)
    others=$(endpoints "$(without "$list" "$1")")
    statuses=$(ask "$others" endpoint status -w fields 2>&1) || { echo "no status: $statuses"; return 1; }
    [[ $(printf '%x' "$(values Leader "$statuses")") == "$id" ]] || return 0
    heir=$(awk -F', ' -v id="$id" '$1 != id { print $1; exit }' <<<"$list")
    ask "$(awk -F', ' -v id="$id" '$1 == id { print $5 }' <<<"$list")" move-leader "$heir"
}

remove() {
    local name=$1 stop=$2 id
    # It may have been stopped before, or be the learner of an `add` that is abandoned.
    await whole "$name"
    id=$(member "$name" 1)
    [[ -n $id ]] || { echo "migrate.sh: no member has the name or the peer URL $name" >&2; exit 1; }
    await hand_on_leadership "$name"
    # A member that stops answers first what it was asked; one that is removed breaks off. But of two, one alone could not
    # remove the other.
    if (($(members | wc -l) > 2)); then
        operate "stopping $name" "$stop"
        await remove_member "$id"
    else
        await remove_member "$id"
        operate "stopping $name" "$stop"
    fi
    check
}

remove_member() {
    local list
    list=$("$ctl" member list 2>&1) || { echo "$list"; return 1; }
    ! grep -q "^$1," <<<"$list" || "$ctl" member remove "$1"
}

case "${1:-} $#" in
"check 1") check ;;
"in-place 3" | "in-place 4") in_place "$2" "$3" "${4:-}" ;;
"add 4" | "add 5") add "$2" "$3" "$4" "${5:-}" ;;
"remove 3") remove "$2" "$3" ;;
*) usage ;;
esac
