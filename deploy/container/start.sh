#!/bin/sh
# Runs the server of one pod. Its settings are those of the ConfigMap, or else the defaults beside this script.
config=/etc/oarlock/cluster.toml
[ -e $config ] || config=$(dirname "$0")/pod.toml
exec oarlock node "$config" 0
