# Resolves a path below a directory with openat2(2), and keeps the result open until stdin ends; see held_paths.ts.
# Prints one line of JSON. An entry, which may be empty, names a file in the resolved directory.
use strict;
my ($top, $path, $entry, $sys_openat2, $flags, $resolve, $entry_flags, $entry_resolve) = @ARGV;
my ($EAGAIN, $MAX_ATTEMPTS, $AT_FDCWD) = (11, 64, -100);
$| = 1;

sub open_at {
  my ($directory, $name, $flags, $resolve) = @_;
  my $how = pack "QQQ", $flags, 0, $resolve;
  for (1 .. $MAX_ATTEMPTS) {
    my $fd = syscall $sys_openat2 + 0, $directory + 0, "$name", $how, length $how;
    return $fd if $fd >= 0 || $! != $EAGAIN;
  }
  return -1;
}

sub fail { printf qq({"errno":%d}\n), $!; exit }

my $directory = open_at($AT_FDCWD, $top, $flags, 0);
$directory >= 0 or fail();
my $fd = open_at($directory, $path, $flags, $resolve);
$fd >= 0 or fail();
my $mode = (stat "/proc/self/fd/$fd")[2] // fail();
my $entry_errno = $entry eq "" || open_at($fd, $entry, $entry_flags, $entry_resolve) >= 0 ? 0 : $! + 0;
printf qq({"fd":%d,"mode":%d,"entryErrno":%d}\n), $fd, $mode, $entry_errno;
<STDIN>;
