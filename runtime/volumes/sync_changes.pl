# Syncs the files and directories that have changed since a given time; see sync_changes.ts. Each entry on
# stdin ends with a zero byte, and is a path prefixed with "r" (recursive) or "o" (only that path).
use strict;
my ($root, $since_seconds, $max_files, $has_ext4_journal, $exit_unsuitable, $sys_statfs, $sys_sync_file_range, $sys_fsync, $open_flags) = @ARGV;
my ($ENOENT, $SYNC_FILE_RANGE_WRITE) = (2, 2);
my $WORKERS = 16;
# Always exit with 1 on failure. By default, `die` would use errno as the exit code.
$SIG{__DIE__} = sub { print STDERR @_; exit 1 };
my ($EXT4, $XFS, $BTRFS, $ZFS) = (0xef53, 0x58465342, 0x9123683e, 0x2fc12fc1);

sub open_path {
  sysopen(my $file, $_[0], $open_flags) or exit $exit_unsuitable;
  return $file;
}

# Give up unless the file system is of one of these types. On other types, timestamps may be coarser than a
# second or come from a server's clock, so changed files could be missed.
syscall($sys_statfs + 0, "$root/.", my $status = "\0" x 256) == 0 or die "$root: $!\n";
my $type = unpack "L", $status;
grep { $_ == $type } $EXT4, $XFS, $BTRFS, $ZFS or exit $exit_unsuitable;

my (%changed, $has_special_files);
$/ = "\0";
chomp(my @pending = <STDIN>);
while (defined(my $entry = pop @pending)) {
  my ($depth, $path) = unpack "a a*", $entry;
  my $ctime = (lstat $path)[10];
  if (!defined $ctime) { $! == $ENOENT ? next : exit $exit_unsuitable }
  if ($ctime >= $since_seconds) {
    if (-f _ || -d _) { $changed{$path} = 1 } else { $has_special_files = 1 }
    exit $exit_unsuitable if keys %changed > $max_files;
  }
  next unless $depth eq "r" && -d _;
  opendir(my $directory, $path) or exit $exit_unsuitable;
  push @pending, map { "r$path/$_" } grep { $_ ne "." && $_ ne ".." } readdir $directory;
}

# Symbolic links and special files cannot be synced directly. Instead, touch the root directory and sync
# that. The journals of ext4 and XFS commit changes in order, so this also commits all earlier changes.
if ($has_special_files) {
  $has_ext4_journal || $type == $XFS or exit $exit_unsuitable;
  chown(-1, -1, "$root/.") or die "$root: $!\n";
  $changed{"$root/."} = 1;
}

# Start the writeback of all changed files before the first fsync, so that the file system needs only a few
# journal commits. fsync reports any write errors later.
for my $path (keys %changed) {
  my $file = open_path($path);
  syscall($sys_sync_file_range + 0, fileno $file, 0, 0, $SYNC_FILE_RANGE_WRITE);
}

# Call fsync from several processes. Each fsync flushes the disk's cache, and the kernel combines concurrent
# flushes.
my @paths = keys %changed;
my @workers;
for my $first (grep { $_ < @paths } 0 .. $WORKERS - 1) {
  my $pid = fork // die "cannot start a process: $!\n";
  if ($pid) { push @workers, $pid; next }
  for (my $at = $first; $at < @paths; $at += $WORKERS) {
    my $file = open_path($paths[$at]);
    syscall($sys_fsync + 0, fileno $file) == 0 or die "$paths[$at]: $!\n";
  }
  exit 0;
}
my @failures = grep { $_ != 0 } map { waitpid $_, 0; $? } @workers;
exit 1 if grep { $_ != $exit_unsuitable << 8 } @failures;
exit $exit_unsuitable if @failures;
