#!/usr/bin/env bash
# push.sh ARCHIVE HOST…  copies a release to the hosts over SSH and performs a rolling restart. It restarts a server only when the
#                        previous one is alive in GET /cluster, and stops at the first failure.
# push.sh VERSION HOST…  does the same with a release that is already installed. Use this to roll back.
#
# On each host, the SSH user must own INSTALL_DIR. The script creates releases/<version> and the symbolic link `current` in it.
# Environment variables:
#   INSTALL_DIR     Installation directory. Default: /opt/jobserver
#   RESTART         Command that restarts a host's server; it runs there in INSTALL_DIR. By default, sudo restarts the systemd
#                   service that is named after the short host name.
#   JOBSERVER_URL   Space-separated URLs to query for /cluster. Default: port 8090 of each HOST. Credentials come from ~/.netrc.
#   PATIENCE        Seconds to wait for a restarted server to become alive. Default: 180
#   SSH_OPTIONS     Additional ssh options, such as -F FILE. Host keys are always checked.
set -euo pipefail
export LC_ALL=C

INSTALL_DIR=${INSTALL_DIR:-/opt/jobserver}
# shellcheck disable=SC2016
RESTART=${RESTART:-'sudo systemctl restart "jobserver@$(hostname -s)"'}
PATIENCE=${PATIENCE:-180}

say() { echo "push.sh: $*" >&2; }

# Runs a command in INSTALL_DIR of a machine. Of an option that is given twice ssh takes the first.
on() {
    # shellcheck disable=SC2086
    ssh -o StrictHostKeyChecking=yes ${SSH_OPTIONS:-} "$1" "cd '$INSTALL_DIR' && { $2; }"
}

# Unpacks the archive on a machine, unless it is there. What was cut short is not taken for a release.
unpack() {
    on "$1" "
        if [ -e releases/$version ]; then
            [ \"\$(cat releases/$version/.digest)\" = $digest ] && exit
            echo \"releases/$version was installed from a different archive. Remove that directory, or build another version.\" >&2
            exit 1
        fi
        rm -rf releases/.part && mkdir -p releases/.part && tar -xz --strip-components=1 -C releases/.part &&
            echo $digest >releases/.part/.digest && mv releases/.part releases/$version" <"$archive"
}

# A line `id pid` for each server that is alive, as the first one knows it that answers.
alive() {
    local url answer
    for url in $JOBSERVER_URL; do
        answer=$(curl --silent --fail --netrc-optional --max-time 5 "$url/cluster") || continue
        python3 -c '
import json, sys
for server in json.load(sys.stdin)["servers"]:
    if server["state"] == "alive":
        print(server["id"], server["pid"])' <<<"$answer" | sort
        return
    done
}

ids() { cut -d ' ' -f 1 <<<"$1"; }

# Whether all servers that were alive before are so again, and one is a new process.
is_back() {
    local now
    now=$(alive)
    [ -z "$(comm -23 <(ids "$1") <(ids "$now"))" ] && [ -n "$(comm -13 <(echo "$1") <(echo "$now"))" ]
}

# Turns the link and restarts the server of a machine; returns when it is alive.
switch() {
    local before deadline=$((SECONDS + PATIENCE))
    before=$(alive)
    on "$1" "ln -sfn releases/$version current && $RESTART" </dev/null || return
    until is_back "$before"; do
        if ((SECONDS >= deadline)); then
            say "the server on $1 is not alive after $PATIENCE s according to /cluster at $JOBSERVER_URL. Check its log."
            return 1
        fi
        sleep 0.5
    done
}

archive=${1:-}
if [[ ${archive##*/} =~ ^jobserver-([A-Za-z0-9.+_]+)-py[0-9.]+-[a-z0-9_]+\.tar\.gz$ ]]; then
    version=${BASH_REMATCH[1]}
elif [[ $archive =~ ^[0-9][A-Za-z0-9.+_]*$ ]]; then
    version=$archive archive=
fi
if [[ -z ${version:-} || $# -lt 2 ]]; then
    say "usage: push.sh ARCHIVE HOST…, with an archive from \`make package\` such as jobserver-1.2.0-py3.14-x86_64.tar.gz," \
        "or push.sh VERSION HOST…, with a version that is installed on the hosts."
    exit 2
fi
[ -z "$archive" ] || digest=$(sha256sum <"$archive" | cut -d ' ' -f 1)
shift
JOBSERVER_URL=${JOBSERVER_URL:-$(printf 'http://%s:8090 ' "${@#*@}")}

for host; do
    if [ -n "$archive" ]; then unpack "$host"; else on "$host" "ls -d releases/$version >/dev/null" </dev/null; fi || {
        say "version $version is not installed on $host. No server was restarted."
        exit 1
    }
    python=$(on "$host" "sed -n 's/^python /python/p' releases/$version/VERSION 2>/dev/null" </dev/null || true)
    [ -z "$python" ] || on "$host" "command -v $python >/dev/null || grep -qs ^PYTHON= /etc/jobserver/environment" </dev/null || {
        say "version $version needs $python, which is not installed on $host. No server was restarted."
        exit 1
    }
done

pushed=
for host; do
    pushed="$host${pushed:+ $pushed}"
    if ! switch "$host"; then
        say "$host failed to start $version. The remaining hosts were not changed. To roll back, run push.sh VERSION $pushed" \
            "with one of these versions:" "$(on "$host" 'ls releases' </dev/null | paste -sd ' ')"
        exit 1
    fi
    say "$host is running $version."
done
