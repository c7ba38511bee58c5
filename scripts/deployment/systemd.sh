#!/bin/bash
# Boots systemd in a container, whose /usr is this machine's and read-only, and runs systemd-steps.sh there.
set -euo pipefail
. "$(dirname "$0")/common.sh"

if [ $$ != 1 ]; then
	require systemd-nspawn=systemd-container /lib/systemd/systemd=systemd useradd=passwd
	(cd "$repo" && "$GO" build -trimpath -o build/systemd/ ./cmd/oarlock ./examples/pod)
	/usr/bin/python3 -c 'import ensurepip' || fail "a package is missing; on Debian: apt-get install python3-venv"
	rm -rf "$repo/build/systemd-wheel"
	(cd "$repo" && sh scripts/lib.sh wheel && sh scripts/wheel.sh build/lib build/bin build/systemd-wheel) >/dev/null
	sandboxed bash "$here/systemd.sh"
	exit
fi

root=$work/root
mkdir -p "$root"/{usr,var,etc/pam.d,etc/systemd/system,local/bin,root/bin,root/scripts}
for name in bin sbin lib lib64; do ln -s usr/$name "$root/$name"; done
cp -a /usr/lib/os-release /etc/alternatives /etc/login.defs "$root/etc/"
printf '%s\n' root:x:0:0::/root:/bin/bash nobody:x:65534:65534::/:/bin/false >"$root/etc/passwd"
printf '%s\n' root:x:0: nogroup:x:65534: >"$root/etc/group"
printf '%s\n' 'auth sufficient pam_rootok.so' 'session required pam_permit.so' >"$root/etc/pam.d/runuser"
tr -d - </proc/sys/kernel/random/uuid >"$root/etc/machine-id"

# /root looks like a checkout, because the commands of the page run in one.
cp "$repo"/build/systemd/* "$root/root/bin/"
cp "$repo"/build/systemd-wheel/*.whl "$root/root/"
cp -r "$repo/deploy" "$root/root/"
cp -r "$here" "$repo/scripts/toolchain.sh" "$root/root/scripts/"
cp -r "$repo/docs" "$root/root/"

# The machine's own services must not start, so the boot consists of the journal and the test.
printf '%s\n' '[Unit]' DefaultDependencies=no >"$root/etc/systemd/system/sysinit.target"
cat >"$root/etc/systemd/system/steps.service" <<END
[Unit]
DefaultDependencies=no
Wants=systemd-journald.service
After=systemd-journald.service
SuccessAction=exit-force
FailureAction=exit-force

[Service]
Type=oneshot
WorkingDirectory=/root
ExecStart=/bin/bash scripts/deployment/systemd-steps.sh
StandardOutput=file:/root/output
END

timeout 900 systemd-nspawn --quiet --directory "$root" --register=no --keep-unit --private-network --console=pipe \
	--link-journal=no --bind-ro=/usr --bind="$root/local:/usr/local" --boot -- systemd.unit=steps.service </dev/null >"$work/boot" 2>&1 ||
	cat "$work/boot"
cat "$root/root/output"
[ -e "$root/root/passed" ] || fail "the steps under systemd did not finish"
