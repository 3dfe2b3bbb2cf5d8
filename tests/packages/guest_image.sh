#!/usr/bin/env bash
# Builds a small Debian system with systemd and sshd for QEMU, and prints its directory. The directory stays in
# ~/.cache/tetrarch, and is used again until this script changes. It needs root, debootstrap and a Debian mirror.
#
# The directory has `kernel`, `initrd`, the ext4 image `disk`, and `key`, with which the user `operator` logs in.
# The guest with the MAC address 52:54:00:00:00:0N has the address 10.0.0.N, and no gateway.
set -euo pipefail

readonly SUITE=bookworm
readonly PACKAGES=systemd-sysv,udev,dbus,openssh-server,sudo,adduser,ca-certificates,linux-image-cloud-amd64
readonly DISK_SIZE=8G

cache=${XDG_CACHE_HOME:-$HOME/.cache}/tetrarch
image=$cache/guest-$(sha256sum <"$0" | cut -c1-16)
mkdir -p "$cache"
exec 9>"$cache/guest.lock"
flock 9
if [ -d "$image" ]; then
  echo "$image"
  exit
fi

work=$(mktemp -d "$cache/new-guest-XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
root=$work/root new=$work/image
mkdir -p "$new" "$root/etc/initramfs-tools/conf.d"
# An emulated processor needs many seconds to unpack the drivers of all devices.
echo MODULES=list >"$root/etc/initramfs-tools/conf.d/modules"
# What debootstrap mounts is gone with its mount namespace, also after a failure.
unshare --mount debootstrap --variant=minbase --include="$PACKAGES" "$SUITE" "$root" >&2
printf '%s\n' virtio_pci virtio_blk >>"$root/etc/initramfs-tools/modules"
chroot "$root" update-initramfs -u >&2
mv "$root"/boot/vmlinuz-* "$new/kernel"
mv "$root"/boot/initrd.img-* "$new/initrd"
rm "$root"/var/cache/apt/archives/*.deb "$root"/var/lib/apt/lists/*_*

# The guests have no name server, and each gets its name from the kernel's command line.
: >"$root/etc/resolv.conf"
rm "$root/etc/hostname"
: >"$root/etc/machine-id"
echo '127.0.0.1 localhost' >"$root/etc/hosts"
for n in 1 2 3; do
  echo "10.0.0.$n machine-$n" >>"$root/etc/hosts"
  printf '%s\n' '[Match]' "MACAddress=52:54:00:00:00:0$n" '[Network]' "Address=10.0.0.$n/24" LinkLocalAddressing=no \
    >"$root/etc/systemd/network/machine-$n.network"
done
systemctl --root "$root" enable systemd-networkd >&2
systemctl --root "$root" mask apt-daily.timer apt-daily-upgrade.timer e2scrub_reap.service getty.target >&2

ssh-keygen -q -t ed25519 -N '' -C operator -f "$new/key"
chroot "$root" useradd --create-home --gid users --shell /bin/bash operator
install -D -m 0644 "$new/key.pub" "$root/home/operator/.ssh/authorized_keys"
echo 'operator ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/operator"

mkfs.ext4 -q -d "$root" "$new/disk" "$DISK_SIZE" >&2
mv "$new" "$image"
echo "$image"
