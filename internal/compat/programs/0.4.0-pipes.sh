# shellcheck shell=sh
# 0.5.0 let the archiver watch its TLS files, and kept a backup's level out of cron's mail. This script passes a key
# through a pipe, and reads the level from one.
oarlock init cluster.toml --members 1 --port "${PORT:-4671}"

if command -v openssl; then
	openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=archiver -keyout key.pem -out certificate.pem
	: >archiver.log
	openssl pkey -in key.pem | oarlock archive cluster.toml saved \
		--tls-key /dev/stdin --tls-certificate certificate.pem --tls-authorities certificate.pem 2>archiver.log &
	archiver=$!
	until grep "it will try again" archiver.log; do # It has accepted its files, and waits for the cluster.
		kill -0 "$archiver" || { cat archiver.log; exit 1; }
		sleep 0.1
	done
	kill "$archiver"
	wait "$archiver"
fi

oarlock node cluster.toml 1 &
server=$!
trap 'kill "$server" && wait "$server"' EXIT
oarlock member wait cluster.toml --timeout 2m
oarlock kv put greeting hello
oarlock backup cluster.toml daily.backup
for flag in --info --check; do
	oarlock backup "$flag" daily.backup 2>&1 | grep "has level 2"
done
