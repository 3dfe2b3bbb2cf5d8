#!/bin/sh
# Installs the node in this directory, which `tetrarch init` has written. Run it as root on the node's machine.
# It checks the settings first. It restarts the service, unless only certificates have changed.
# If the node then exits, it goes back to the previous files. With --force it installs despite warnings.
set -eu
cd "$(dirname "$0")"
etc=/etc/tetrarch

fail() {
  echo "error: $1" >&2
  exit 2
}

case "$*" in
  "") strict=--strict ;;
  --force) strict= ;;
  *) fail "usage: sh install.sh [--force]" ;;
esac
[ "$(id -u)" = 0 ] || fail "this needs root: run it with sudo"
id tetrarch >/dev/null 2>&1 || fail "there is no user tetrarch: install Tetrarch on this machine first"
if [ -e $etc/cluster.secret ] && ! cmp -s cluster.secret $etc/cluster.secret; then
  fail "this machine has the secret of another cluster. If you mean to change it, delete $etc/cluster.secret"
fi
install -d -m 0755 $etc
[ -e /var/lib/tetrarch ] || install -d -m 0700 -o tetrarch -g tetrarch /var/lib/tetrarch
[ -e /var/log/tetrarch ] || install -d -m 0750 -o tetrarch -g tetrarch /var/log/tetrarch
# A new volume that is mounted there belongs to root.
chown tetrarch:tetrarch /var/lib/tetrarch /var/log/tetrarch

new=$(mktemp -d $etc/.install-XXXXXX)
trap 'rm -rf "$new"' EXIT
chmod 0755 "$new"
install -m 0640 -g tetrarch tetrarch.toml "$new/.check.toml"
for file in *; do
  if [ "$file" = install.sh ] || [ ! -f "$file" ]; then continue; fi
  install -m 0640 -g tetrarch "./$file" "$new/$file"
  sed -i "s|\"$etc/$file\"|\"$new/$file\"|" "$new/.check.toml"
done

cd "$new"
(
  set -a
  # shellcheck disable=SC1091 # The operator writes these files.
  if [ -e environment ]; then . ./environment; elif [ -e $etc/environment ]; then . $etc/environment; fi
  runuser -u tetrarch -- tetrarch serve --check $strict --config .check.toml
) || fail "nothing was installed: check the machine and the files, and run this again; --force ignores warnings"

was_active=$(systemctl is-active tetrarch || true)
touch $etc/.changed
for file in *; do
  if cmp -s "./$file" "$etc/$file"; then rm "./$file" && continue; fi
  # Two files record the changes and the need for a restart, in case this script is interrupted and run again.
  if ! grep -qxF -- "$file" $etc/.changed; then
    rm -f "$etc/$file.previous"
    [ ! -e "$etc/$file" ] || cp -p "$etc/$file" "$etc/$file.previous"
    echo "$file" >>$etc/.changed
  fi
  case $file in
    *.pem) ;;
    *) touch $etc/.needs-restart ;;
  esac
done
# Only the changed files are left.
set -- *
if [ -e "$1" ]; then mv -- "$@" $etc/; fi
cd $etc
systemctl enable --quiet tetrarch
if [ -e .needs-restart ]; then systemctl restart tetrarch; else systemctl start tetrarch; fi || true
rm -f .needs-restart

# Some problems show only under the restrictions of the service, or once the node has reached its cluster.
# A node that systemd has restarted meanwhile has another process.
process() { systemctl show --property MainPID --value tetrarch; }
first=$(process)
sleep 5
mv .changed "$new/"
if ! systemctl is-active --quiet tetrarch || [ "$(process)" != "$first" ]; then
  [ "$was_active" = active ] || fail "the files are installed, but the node has exited: see journalctl -u tetrarch"
  while read -r file; do
    if [ -e "$file.previous" ]; then mv -- "$file.previous" "$file"; else rm -f -- "$file"; fi
  done <"$new/.changed"
  systemctl restart tetrarch
  fail "the node exited with the new files, and was restarted with the previous ones: see journalctl -u tetrarch"
fi
echo "installed in $etc; the node's log: journalctl -u tetrarch"
