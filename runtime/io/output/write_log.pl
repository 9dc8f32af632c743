# Copies a container's output to the log, which is this script's stdout, until all streams have ended. Each
# stream is given as a file descriptor or as the path of a FIFO. One such process runs per container, so the
# script loads no modules.
my ($max_held_bytes, @sources) = @ARGV;
my ($O_NONBLOCK, $LOCK_EX_NB, $LOCK_UN, $SYS_PIDFD_OPEN, $CUT) = (04000, 6, 8, 434, -1);
# The open streams and their incomplete last lines, by descriptor.
my (%streams, %held);
# The descriptor whose incomplete line ends the log, $CUT if the disk had no room for the line, or 0.
my $open_line = 0;
# A descriptor that becomes readable when the container's process exits; -1 if there is none.
my $process;
# A terminal is a single stream, which nothing can tear.
my $holds_lines = @sources > 1;

# An attached client holds a shared lock on the log, and must see prompts at once.
sub is_attached { !(flock(STDOUT, $LOCK_EX_NB) && flock(STDOUT, $LOCK_UN)) }

# Writes the first bytes that are held of a stream. Drops what does not fit, so that a full disk blocks nothing.
sub write_held {
  my ($fd, $length) = @_;
  return unless $length;
  my $data = substr $held{$fd}, 0, $length, "";
  $data = "\n$data" if $open_line && $open_line != $fd && !is_attached();
  my $written = syswrite STDOUT, $data;
  $open_line = substr($data, $written - 1, 1) eq "\n" ? 0 : $fd if $written;
  $open_line &&= $CUT if $written < length $data;
}

# A shim that starts this script keeps the streams open after the container has exited. The shim's working
# directory has the container's pid.
sub watch_process {
  $process = -1;
  open(my $file, "<", "init.pid") or return;
  $process = syscall $SYS_PIDFD_OPEN, 0 + <$file>, 0;
  $holds_lines = 0 if $process < 0;
}

for my $source (@sources) {
  my $stream;
  ($source =~ /^\// ? sysopen($stream, $source, $O_NONBLOCK) : open($stream, "<&=", $source)) or die "$source: $!\n";
  $streams{fileno $stream} = $stream;
}
close STDERR;

while (%streams) {
  my $ready = "";
  vec($ready, $_, 1) = 1 for keys %streams;
  vec($ready, $process, 1) = 1 if $holds_lines && $process > 0;
  select($ready, undef, undef, undef) > 0 or next;
  my @readable = grep { vec($ready, $_, 1) } sort keys %streams;
  # Nothing is left to read of a container that has exited.
  $holds_lines = 0 unless @readable;
  for my $fd (@readable) {
    sysread($streams{$fd}, $held{$fd}, 65536, length $held{$fd}) or delete $streams{$fd};
    write_held($fd, rindex($held{$fd}, "\n") + 1) if $holds_lines;
  }
  for my $fd (grep { length $held{$_} } sort keys %held) {
    watch_process() if $holds_lines && !defined $process;
    my $waits = $holds_lines && $streams{$fd} && length $held{$fd} < $max_held_bytes && !is_attached();
    write_held($fd, length $held{$fd}) unless $waits;
  }
}
