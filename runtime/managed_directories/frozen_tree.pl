# Usage: ACTION DIRECTORY PROCESS-NAME STATX-NUMBER. frozen_tree.ts describes the actions. Each record of the
# input and the output ends with NUL. A listing has one record per file: its state, its ctime before the
# freeze or "-", and its path, with spaces between them.
my ($action, $directory, $process_name, $statx) = @ARGV;
chdir $directory or die "$directory: $!\n";
$0 = $process_name;
$/ = $\ = "\0";

my $status = "\0" x 256;

# Returns a file's type (d, f, or o for others), whether it is immutable (undef if statx does not tell), a word that changes with each edit, its
# ctime as find(1) prints it, its mtime, and its identity if it has several names. The word ignores what the eviction of shells
# changes: the ctime, and a directory's size and mtime.
sub inspect {
  my ($path) = @_;
  my ($at_cwd, $no_follow, $basic_fields) = (-100, 0x100, 0x7ff);
  if (syscall($statx + 0, $at_cwd, $path, $no_follow, $basic_fields, $status) < 0) {
    return $! == 2 ? "" : die "$path: $!\n"; # 2 is ENOENT
  }
  my ($attributes, $links, $uid, $gid, $mode, $inode, $size, $known, $seconds, $nanoseconds, $mtime, $device) =
    unpack '@8 Q @16 L L L S @32 Q Q @56 Q @96 q L @112 H24 @136 Q', $status;
  my $type = S_ISDIR($mode) ? "d" : S_ISREG($mode) ? "f" : "o";
  my $state = $type eq "d" ? "d,$uid,$gid,$mode" : "f,$uid,$gid,$mode,$size,$mtime";
  my $ctime = sprintf "%d.%09d0", $seconds, $nanoseconds;
  my $is_immutable = $known & $immutable ? $attributes & $immutable : undef;
  return ($type, $is_immutable, $state, $ctime, $mtime, $type eq "f" && $links > 1 && "$device,$inode");
}

# Returns a file's type, and whether it is immutable. A file system may have the attribute, but omit it in statx.
sub inspect_attribute {
  my ($path) = @_;
  my ($type, $is_immutable) = inspect($path);
  return ($type, $is_immutable // (($type eq "d" || $type eq "f") && is_immutable($path)));
}

my %actions = (
  find => sub {
    walk(".", sub {
      my ($type, $is_immutable) = inspect_attribute($_[0]);
      print $_[0] if $is_immutable;
      return $type eq "d";
    });
  },
  freeze => sub {
    my %former_ctimes;
    walk(".", sub {
      my ($path) = @_;
      my ($type, undef, $former_state, $ctime, $former_mtime, $identity) = inspect($path);
      # The comparison finds the edits of a file that does not take the attribute.
      my $is_changed = ($type eq "d" || $type eq "f") && set_immutable_unchecked($path, 1);
      ($type, undef, my $state, undef, my $mtime) = inspect($path);
      $type or return 0;
      $ctime = "-" unless $is_changed && $state eq $former_state && $mtime eq $former_mtime;
      $ctime = $former_ctimes{$identity} //= $ctime if $identity;
      print "$state $ctime $path";
      return $type eq "d";
    });
  },
  thaw => sub {
    my %kept = map { chomp; $_ => 1 } <STDIN>;
    my $error;
    my $clear = sub { $kept{$_[0]} or defined set_immutable($_[0], 0) or $error //= "$_[0]: $!\n" };
    # A directory is thawed after its entries. Otherwise a program could rename it, and they would stay frozen.
    walk(".", sub {
      my ($type, $is_immutable) = inspect_attribute($_[0]);
      $clear->($_[0]) if $is_immutable && $type ne "d";
      return $type eq "d";
    }, $clear);
    die $error if $error;
  },
  compare => sub {
    my %listed;
    while (my $record = <STDIN>) {
      chomp $record;
      my ($state, undef, $path) = split / /, $record, 3;
      $listed{$path} = $state;
    }
    walk(".", sub {
      my ($type, undef, $state) = inspect($_[0]);
      print "$state $_[0]" if $type && $state ne delete $listed{$_[0]};
      return $type eq "d";
    });
    print "$listed{$_} $_" for keys %listed;
  },
);
$actions{$action}->();
close STDOUT or die "cannot write the listing: $!\n";
