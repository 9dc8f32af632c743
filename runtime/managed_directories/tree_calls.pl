# What frozen_tree.pl and renew_directories.pl have in common. This text is put before each of them.
use strict;
use Fcntl qw(:DEFAULT :mode O_NOFOLLOW);

my ($get_flags, $set_flags, $immutable) = (0x80086601, 0x40086602, 0x10);

# Sets or clears the immutable attribute of a directory or a regular file. Returns 1 if that has changed it,
# 0 if there was nothing to change, and undef after an error.
sub set_immutable {
  my ($path, $is_wanted) = @_;
  lstat $path and (-f _ or -d _) or return 0;
  return set_immutable_unchecked($path, $is_wanted);
}

# Like set_immutable, if the file's type is known. Opening other types of files has side effects.
sub set_immutable_unchecked {
  my ($path, $is_wanted) = @_;
  sysopen(my $file, $path, O_RDONLY | O_NOFOLLOW | O_NONBLOCK) or return undef;
  my $flags = pack "Q", 0;
  ioctl($file, $get_flags, $flags) or return 0;
  my $old = unpack "L", $flags;
  my $changed = $is_wanted ? $old | $immutable : $old & ~$immutable;
  return 0 if $changed == $old;
  return ioctl($file, $set_flags, pack "LL", $changed, 0) ? 1 : undef;
}

# Returns whether a directory or a regular file is immutable.
sub is_immutable {
  my ($path) = @_;
  sysopen(my $file, $path, O_RDONLY | O_NOFOLLOW | O_NONBLOCK) or return $! == 2 ? 0 : die "$path: $!\n";
  my $flags = pack "Q", 0;
  return ioctl($file, $get_flags, $flags) && unpack("L", $flags) & $immutable;
}

sub entries_of {
  my ($path) = @_;
  opendir(my $entries, $path) or return $! == 2 ? () : die "$path: $!\n"; # 2 is ENOENT
  return grep { $_ ne "." && $_ ne ".." } readdir $entries;
}

# Calls $visit for $path, and then for everything below it if $visit says that it is a directory.
# Calls $leave, if it is given, for each directory after its entries.
sub walk {
  my ($path, $visit, $leave) = @_;
  $visit->($path) or return;
  walk("$path/$_", $visit, $leave) for entries_of($path);
  $leave->($path) if $leave;
}
