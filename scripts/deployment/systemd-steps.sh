#!/bin/bash
# Follows the manual inside the container of systemd.sh, and checks how the unit reacts to failures.
set -euo pipefail
. "$(dirname "$0")/common.sh"
[ "$(systemd-detect-virt --container)" = systemd-nspawn ] || fail "run this script only through make test-systemd"
config=/etc/oarlock/cluster.toml
exec 3>&1 >/root/commands 2>&1
trap '[ -e passed ] || { tail -n 20 /root/commands; journalctl --unit "oarlock*" --lines 30 --output cat; } >&3' EXIT

ok() { echo "ok: $1" >&3; }
as_service() { runuser -u oarlock -- "$@"; }
shows() { [ "$(systemctl show "oarlock@$1" --property "$2" --value)" = "$3" ]; }
has_logged() { journalctl --unit "oarlock@$1" --output cat | grep "$2"; }

# start_fails SERVER STATUS: checks that the start fails with an exit status after which systemd does not try again.
start_fails() {
	if systemctl start "oarlock@$1"; then fail "the start of server $1 has succeeded"; fi
	shows "$1" ExecMainStatus "$2" && shows "$1" ActiveState failed || fail "$(systemctl status "oarlock@$1")"
}

healthy() {
	oarlock member wait $config --timeout 2m
	[ "$(oarlock kv -c $config get greeting)" = hello ] || fail "the write is lost"
}

bin/oarlock init cluster.toml --data /root/unused
sed -i 's|/root/unused|/var/lib/oarlock|' cluster.toml
commands=$(documented operate/deployment.md "Install the command" && documented reference/starting.md "systemd with a file")
bash -euxc "$commands"
shows 1 ActiveState active || fail "server 1 is not active"
ok "the commands of the page start a server, without waiting for a leader"

start_fails 2 78
start_fails one 64
ok "a start without a store, or with a wrong id, fails"

for id in 2 3; do
	as_service oarlock init $config --member $id
	systemctl start oarlock@$id
done
oarlock kv -c $config --timeout 2m put greeting hello
systemctl restart oarlock@2
systemctl reload oarlock@2
soon 60 has_logged 2 'log levels were reloaded'
healthy
ok "a reload directly after a restart reaches the server"

systemctl kill --signal KILL oarlock@2
soon 60 shows 2 NRestarts 1
healthy
ok "a killed server is restarted"

mkdir -p /mnt/archive
commands=$(documented operate/deployment.md "An archiver under systemd")
bash -euxc "$commands"
archived() { oarlock backup --check /mnt/archive/*; }
soon 120 archived
systemctl stop oarlock-archive
ok "the commands of the page start an archiver, whose archive passes the check"

systemctl stop oarlock@3
for segment in /var/lib/oarlock/3/log/segments/*; do printf damage | dd of="$segment" bs=1 seek=16 conv=notrunc; done
start_fails 3 3
as_service oarlock repair $config 3
systemctl start oarlock@3
healthy
ok "a start on a damaged store fails, and succeeds after a repair"

systemctl stop oarlock@{1,2,3}
rm -r /var/lib/oarlock/*
install bin/pod /usr/local/bin/words
sed -i "s|^ExecStart=.*|ExecStart=/usr/local/bin/words -config $config -id %i -listen 127.0.0.1:808%i|" /etc/systemd/system/oarlock@.service
systemctl daemon-reload
if systemctl start oarlock@1; then fail "an application without a store has started"; fi
systemctl stop oarlock@1
if as_service oarlock init $config --member 1; then fail "a repeated init has succeeded"; fi
as_service oarlock init $config --member 1 --force
timeout 120 systemctl start oarlock@1
shows 1 ActiveState active || fail "the application is not active"
ok "an application reports its start, and a failed start fails"

systemctl stop oarlock@1
rm -r cluster.toml /var/lib/oarlock /etc/oarlock /mnt/archive/*

# The three machines of the page become addresses of the loopback interface.
for id in 1 2 3; do ip address add 10.0.0.$id/32 dev lo; done

start_from_list() {
	local id commands
	commands=$(documented operate/deployment.md "Start the servers")
	for id in 1 2 3; do bash -euxc "$(sed "s/^id=1/id=$id/; /^export/,\$d" <<<"$commands")"; done
	eval "$(sed -n '/^export/,$p' <<<"$commands")"
}

commands=$(documented operate/deployment.md "Create the secret and the settings")
bash -euxc "$commands"
start_from_list
oarlock kv --timeout 2m put greeting hello
systemctl restart oarlock-list@{1,2,3}
[ "$(oarlock kv --timeout 2m get greeting)" = hello ] || fail "the write is lost"
if oarlock bootstrap; then fail "a second bootstrap has succeeded"; fi
if OARLOCK_SECRET_FILE='' oarlock kv --timeout 5s get greeting; then fail "a client without a token is served"; fi
ok "the commands of the page start a cluster from a list, with a secret"

install -m 644 /var/lib/oarlock/data/1/cluster.toml /etc/oarlock/
(umask 077 && echo "OARLOCK_SECRET=$(oarlock secret --client archiver --admin)" >/etc/oarlock/archive.env)
systemctl start oarlock-archive
soon 120 archived
ok "the archiver reaches that cluster"

systemctl stop oarlock-archive oarlock-list@{1,2,3}
rm -r /var/lib/oarlock
for program in service.py client.py; do
	sed -n "/^# $program/"',/^```/p' docs/python/guide.md | sed '$d' >$program
done
commands=$(documented operate/deployment.md "Your application under systemd")
bash -euxc "$commands"
start_from_list
sed -i 's/127\.0\.0\.1:710\([1-3]\)/10.0.0.\1:4501/g' client.py
result=$(env -i "OARLOCK_SECRET=$(oarlock secret --client app)" /opt/shop/bin/python client.py)
[ "$result" = 3 ] || fail "the Python client has not got its result"
systemctl stop oarlock-list@1
[ "$(systemctl show oarlock-list@1 --property Result --value)" = success ] || fail "the Python service has not stopped cleanly"
ok "the commands of the page start the Python service"
touch passed
