#!/bin/sh
# Creates the user "fabric" and its directory for credentials. The packages run this after an installation or upgrade.
set -e

# A unit that was started before the user existed has a temporary user of that name, which must not count.
export SYSTEMD_NSS_DYNAMIC_BYPASS=1

if command -v systemd-sysusers >/dev/null && command -v systemd-tmpfiles >/dev/null; then
	systemd-sysusers fabric-node.conf
	systemd-tmpfiles --create fabric-node.conf
fi
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
fi
