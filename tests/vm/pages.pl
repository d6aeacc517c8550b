# Sends direct writes from scattered memory, on x86-64. Sizes and offsets are in KiB.
#   perl pages.pl FILE batch SIZE COUNT OFFSET   submits COUNT adjacent writes at once, so that they can merge
#   perl pages.pl FILE atomic SIZE OFFSET        writes with RWF_ATOMIC, and reads the data back
use strict;
use warnings;
use Fcntl qw(O_DIRECT O_RDWR);
use List::Util qw(shuffle);
use constant { READ => 0, MMAP => 9, PREAD => 17, MADVISE => 28, PWRITEV2 => 328 };
use constant { IO_SETUP => 206, IO_GETEVENTS => 208, IO_SUBMIT => 209 };
use constant { PAGE => 4096, MADV_NOHUGEPAGE => 15, IOCB_CMD_PWRITE => 1, RWF_ATOMIC => 0x40 };

sub address { unpack 'Q', pack 'P', $_[0] }

# Returns random data. Runs of one or two memory pages are touched in random order, so that a request needs
# many segments, and runs out of them at no particular offset.
sub scattered {
    my ($bytes) = @_;
    my $memory = syscall MMAP, 0, $bytes, 3, 0x22, -1, 0;
    syscall MADVISE, $memory, $bytes, MADV_NOHUGEPAGE;
    my ($at, @runs) = (0);
    while ($at < $bytes) {
        my $length = $at + PAGE < $bytes && rand() < 0.1 ? 2 * PAGE : PAGE;
        push @runs, [$memory + $at, $length];
        $at += $length;
    }
    open my $random, '<', '/dev/urandom' or die "$!\n";
    syscall(READ, fileno $random, $_->[0], $_->[1]) == $_->[1] or die "$!\n" for shuffle @runs;
    return $memory;
}

srand 1;
my ($path, $mode, $kib, @rest) = @ARGV;
my ($bytes, $offset) = ($kib * 1024, $rest[-1] * 1024);
sysopen my $file, $path, O_RDWR | O_DIRECT or die "$path: $!\n";
if ($mode eq 'batch') {
    my $count = $rest[0] + 0;
    my ($memory, $handle, $events) = (scattered($count * $bytes), "\0" x 8, "\0" x (32 * $count));
    syscall(IO_SETUP, $count, $handle) == 0 or die "io_setup: $!\n";
    my @blocks = map {
        pack 'Q L L S s L Q Q q x16', 0, 0, 0, IOCB_CMD_PWRITE, 0, fileno $file,
            $memory + $_ * $bytes, $bytes, $offset + $_ * $bytes
    } 0 .. $count - 1;
    my ($context, $list) = (unpack('Q', $handle), pack 'Q*', map { address $_ } @blocks);
    syscall(IO_SUBMIT, $context, $count, $list) == $count or die "io_submit: $!\n";
    syscall(IO_GETEVENTS, $context, $count, $count, $events, 0) == $count or die "io_getevents: $!\n";
    $_ == $bytes or die "a write has returned $_\n" for unpack '(x16 q x8)*', $events;
} else {
    my ($memory, $copy) = (scattered($bytes), scattered($bytes));
    my $vector = pack 'QQ', $memory, $bytes;
    syscall(PWRITEV2, fileno $file, $vector, 1, $offset, 0, RWF_ATOMIC) == $bytes or die "refused: $!\n";
    syscall(PREAD, fileno $file, $copy, $bytes, $offset) == $bytes or die "pread: $!\n";
    unpack("P$bytes", pack 'Q', $memory) eq unpack("P$bytes", pack 'Q', $copy) or die "the data differs\n";
}
