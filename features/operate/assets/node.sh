#!/bin/sh
# Controls the node in this directory. `mobula up` installs this file, and launch.sh beside it.
set -u
cd "$(dirname "$0")" || exit

# The seconds that the services of the node need. `mobula up` sets them.
more_to_start=0 more_to_stop=0

running() { ! flock -n -s lock true; }

signal() { [ -s pid ] && kill "-$1" "$(cat pid)" 2>/dev/null; }

start() {
    running && return
    rm -f address ready problem failed stopping pid
    [ -e log ] && mv log log.previous
    # The supervisor inherits the lock, and holds it for as long as it runs.
    (flock 9 && { setsid sh ./node.sh supervise </dev/null >log 2>&1 & }) 9>lock
}

# Restarts a node that fails, unless it has never been ready.
supervise() {
    while [ ! -e stopping ]; do
        sh ./launch.sh 9>&- &
        echo $! >pid
        wait $!
        status=$?
        rm -f pid
        if [ "$status" = 0 ] || [ ! -e ready ]; then break; fi
        sleep 1
    done
}

# Whether a start may go on after this many tenths of a second. A node that has joined may load for an hour.
has_time() {
    [ "$1" -lt $((1200 + 10 * more_to_start)) ] && return
    [ "$1" -lt 36000 ] && grep -qsv "has not found its cluster" problem
}

# Prints the address of the node once it is ready and has kept running for a second. Only a failure from now on counts.
await() {
    tenths=0
    rm -f failed
    while running && [ ! -e ready ] && [ ! -e failed ] && has_time $((tenths += 1)); do sleep 0.1; done
    pid=$(cat pid 2>/dev/null)
    if [ -e ready ] && sleep 1 && kill -0 "$pid" 2>/dev/null; then
        cat address
    else
        echo "the log of the node ends with:" >&2
        tail -n 20 log >&2
        if running; then why=$(cat problem 2>/dev/null || echo "it has not joined the cluster"); else why="it has ended"; fi
        echo "the node is not ready: $why" >&2
        return 1
    fi
}

# Waits for this many tenths of a second. The `flock` of BusyBox cannot wait for a limited time.
ends_within() {
    tenths=0
    while running; do
        [ $((tenths += 1)) -le "$1" ] || return 1
        sleep 0.1
    done
}

# Asks the node to stop, but only once, since a second signal would end its drain.
ask() {
    [ -e stopping ] && return
    touch stopping
    running || return 0
    signal TERM || { sleep 1 && signal TERM; }
}

stop() {
    ask
    ends_within $((900 + 10 * more_to_stop)) || { signal KILL; ends_within 100; }
}

case ${1:-} in
start | supervise | await | ask | stop) "$1" ;;
status) if running; then echo running; else echo stopped; fi ;;
*) echo "usage: node.sh start|stop|status" >&2 && exit 2 ;;
esac
