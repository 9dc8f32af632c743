# Runs restic so that the blobs of zeros that it restores become holes; see sparse_files.ts and seccomp_unotify(2). This process becomes
# restic, and a child answers the system calls that the filter stops. If the child dies, those calls fail, and so does the restore.
use strict;
my ($sys_seccomp, $sys_prctl, $sys_fallocate, $sys_pwrite, $blob_bytes) = map { $_ + 0 } splice @ARGV, 0, 5;
my ($LOAD, $IF_EQUAL, $RETURN) = (0x20, 0x15, 0x06);
my ($ALLOW, $NOTIFY) = (0x7fff0000, 0x7fc00000);
my ($NUMBER, $THIRD_ARGUMENT) = (0, 32); # offsets in struct seccomp_data
my ($SET_MODE_FILTER, $NEW_LISTENER, $CONTINUE) = (1, 8, 1);
my ($RECEIVE, $SEND) = (0xc0502100, 0xc0182101);
my ($PR_SET_PDEATHSIG, $SIGKILL, $ENOENT, $EINTR) = (1, 9, 2, 4);

my @filter = (
  $LOAD, 0, 0, $NUMBER,
  $IF_EQUAL, 3, 0, $sys_fallocate,
  $IF_EQUAL, 0, 3, $sys_pwrite,
  $LOAD, 0, 0, $THIRD_ARGUMENT,
  $IF_EQUAL, 0, 1, $blob_bytes,
  $RETURN, 0, 0, $NOTIFY,
  $RETURN, 0, 0, $ALLOW,
);
my $instructions = pack "(SCCL)*", @filter;
my $program = pack "S x6 P", @filter / 4, $instructions;
my $listener_fd = syscall($sys_seccomp, $SET_MODE_FILTER, $NEW_LISTENER, $program);
my $restic = $$;
# The parent process runs restic, and the child intercepts its writes of zeros. If this node is itself a
# container, seccomp may provide no descriptor for intercepting them. restic then runs alone, and writes
# zeros instead of leaving holes in files.
if ($listener_fd < 0 || (fork // die "cannot start a process: $!\n")) {
  exec @ARGV or die "cannot run $ARGV[0]: $!\n";
}

syscall($sys_prctl, $PR_SET_PDEATHSIG, $SIGKILL) == 0 && getppid == $restic or exit;
open(my $listener, "<&=", $listener_fd) or die "cannot open the listener: $!\n";
my $zeros = "\0" x $blob_bytes;

# Handles restic's request to preallocate an empty file before its first write. Only sets the file's length,
# so that the file stays sparse.
sub extend {
  my ($file, $mode, $offset, $length) = @_;
  return $mode == 0 && $offset == 0 && -f $file && -z _ && truncate $file, $length;
}

# Reports whether one of restic's writes consists of zeros and lies within the file's current length. Such a
# write can be skipped: restic writes each range only once, so the range is still a hole.
sub is_hole {
  my ($file, $address, $length, $offset) = @_;
  return 0 unless $length == $blob_bytes && -f $file && (-s _) >= $offset + $length;
  open(my $memory, "<:raw", "/proc/$restic/mem") or return 0;
  my $data;
  sysseek($memory, $address, 0) && sysread($memory, $data, $length) or return 0;
  return $data eq $zeros;
}

while (1) {
  my $request = "\0" x 80;
  if (!ioctl $listener, $RECEIVE, $request) {
    next if $! == $ENOENT || $! == $EINTR; # a signal has interrupted the call, and restic repeats it
    die "cannot receive a system call: $!\n";
  }
  my ($id, $thread, $call, $fd, @arguments) = unpack "Q L x4 l x12 Q4", $request;
  my $file = "/proc/$restic/task/$thread/fd/$fd";
  my $is_done = $call == $sys_fallocate ? extend($file, @arguments) : is_hole($file, @arguments);
  my $result = $is_done && $call == $sys_pwrite ? $blob_bytes : 0;
  ioctl $listener, $SEND, my $response = pack "Q q l L", $id, $result, 0, $is_done ? 0 : $CONTINUE;
}
