# shellcheck shell=bash
# Manages a test VM at 10.0.0.1, in the calling script's network namespace. Its files are in $work.
: "${work:?}" "${here:?}"

finish() {
    local status=$?
    [ $status = 0 ] || guest 'journalctl --no-pager' >"$work/journal" || true
    jobs -p | xargs -r kill -KILL 2>/dev/null || true
    wait 2>/dev/null
    if [ $status = 0 ]; then rm -rf "$work"; else echo "journal, console and logs are in $work"; fi
}
trap finish EXIT

# page NAME WORDS: prints the first shell block of docs/NAME.md that has these words, without apt commands and
# with a smaller volume.
page() {
    awk -v words="$2" '/^```/ { if (on && index(block, words)) { found = 1; exit } on = /sh$/; block = ""; next }
        on { block = block $0 "\n" }
        END { printf "%s", found ? block : "echo the page has no block with these words >&2; exit 1\n" }' "$here/../../docs/$1.md" |
        sed '/^apt /d; s/100GiB/1GiB/'
}

# make_machine ROOT FILES: builds the VM's disk from the output of debian.sh, with FILES in /root.
make_machine() {
    local root=$work/root units=$work/root/etc/systemd/system
    cp -a "$1" "$root"
    cp -a "$2/." "$root/root/"
    cp "$root"/boot/vmlinuz-* "$work/kernel"
    cp "$root"/boot/initrd.img-* "$work/initrd"
    echo node1 >"$root/etc/hostname"
    echo '127.0.0.1 localhost node1' >"$root/etc/hosts"
    printf '[Match]\nName=e*\n[Network]\nAddress=10.0.0.1/24\nLinkLocalAddressing=no\n' \
        >"$root/etc/systemd/network/lan.network"
    # A shell for each connection: see `guest`.
    printf '[Socket]\nListenStream=23\nAccept=yes\n[Install]\nWantedBy=sockets.target\n' >"$units/shell.socket"
    printf '[Service]\nExecStart=-/bin/bash\nStandardInput=socket\nWorkingDirectory=/root\n' >"$units/shell@.service"
    chroot "$root" systemctl -q enable shell.socket systemd-networkd
    chroot "$root" systemctl -q mask getty.target timers.target e2scrub_reap.service
    mkfs.ext4 -q -d "$root" "$work/disk" 6G
    truncate --size 512M "$work/spare"
    rm -rf "$root"

    ip link set lo up
    ip tuntap add lan mode tap
    ip address add 10.0.0.2/24 dev lan
    ip address add 10.0.0.3/24 dev lan
    ip link set lan up
}

# guest SCRIPT: runs a script as root in the VM, and succeeds if the script does.
guest() {
    local said
    said=$(exec 3<>/dev/tcp/10.0.0.1/23 &&
        printf 'bash -ec %q </dev/null; echo "=$?"; exit\n' "$1" >&3 && timeout 900 cat <&3) || return
    printf %s "${said%=*}"
    [ "${said##*=}" = 0 ]
}

power_on() {
    "${QEMU:-qemu-system-x86_64}" -accel "${ACCEL:-tcg}" -cpu max -smp 2 -m 2048 -nodefaults -display none -no-reboot \
        -kernel "$work/kernel" -initrd "$work/initrd" -append 'root=/dev/vda rw console=ttyS0 mitigations=off no_timer_check' \
        -drive "file=$work/disk,format=raw,if=none,id=disk" -device virtio-blk-pci,drive=disk -device virtio-rng-pci \
        -drive "file=$work/spare,format=raw,if=none,id=spare" -device virtio-blk-pci,drive=spare,serial=S4EWNX0R \
        -netdev tap,id=lan,ifname=lan,script=no,downscript=no -device virtio-net-pci,netdev=lan,romfile= \
        -serial "file:$work/console" &
    machine=$!
    soon guest true
}

shut_down() {
    # The VM may power off before it replies.
    guest 'systemctl poweroff' || true
    soon test ! -e "/proc/$machine"
}

cut_power() {
    kill -KILL "$machine"
    wait "$machine" 2>/dev/null || true
}
