# Usage: TREE RSYNC-OPTION…, with NUL-terminated paths of directories on standard input, deepest first.
# Replaces each directory with a new one that has the same entries. A process that still has the old
# directory open can then neither read nor write the files. The entries are moved to TREE.new, and the link
# TREE.old points to the directory that they came from. After a failure, or in the next run after a crash,
# they are moved back.
use strict;

my ($tree, @options) = @ARGV;
my ($new, $link) = ("$tree.new", "$tree.old");

# Sets or clears a directory's immutable attribute. Returns whether that has changed anything.
sub set_immutable {
  my ($path, $is_wanted) = @_;
  my ($get_flags, $set_flags, $immutable) = (0x80086601, 0x40086602, 0x10);
  my $flags = pack "Q", 0;
  open(my $directory, "<", "$path/.") or return 0;
  ioctl($directory, $get_flags, $flags) or return 0;
  my $old = unpack "L", $flags;
  my $changed = $is_wanted ? $old | $immutable : $old & ~$immutable;
  return $changed != $old && ioctl($directory, $set_flags, pack "LL", $changed, 0);
}

sub move_entries {
  my ($from, $to) = @_;
  opendir(my $entries, $from) or die "$from: $!\n";
  for my $name (grep { !/^\.\.?\z/ } readdir $entries) {
    lstat "$to/$name" and die "$to/$name: it was created anew\n";
    next if rename("$from/$name", "$to/$name");
    # A directory may still be immutable for a shell that has left it.
    set_immutable("$from/$name", 0);
    rename("$from/$name", "$to/$name") or die "$from/$name: $!\n";
  }
}

sub move_back {
  if (-d $new) {
    move_entries($new, readlink $link);
    rmdir $new or die "$new: $!\n";
  }
  unlink $link;
}

# A write block has made some directories immutable. Programs in them could create files while they are not,
# so everything slow happens before or after that.
sub renew {
  my ($path, $times) = @_;
  symlink($path, $link) or die "$link: $!\n";
  system("rsync", @options, "--exclude=*", "$path/", "$new/") == 0 or die "$path: cannot copy its attributes\n";
  my $was_immutable = set_immutable($path, 0);
  my $parent = $path =~ s{/[^/]*\z}{}r;
  my $was_parent_immutable;
  my $is_done = eval {
    move_entries($path, $new);
    $was_parent_immutable = set_immutable($parent, 0);
    rename($new, $path) or die "$path: $!\n";
  };
  my $error = $@;
  set_immutable($parent, 1) if $was_parent_immutable;
  move_back();
  utime(@$times, $path);
  return if $is_done;
  set_immutable($path, 1) if $was_immutable;
  die $error;
}

move_back();
$/ = "\0";
chomp(my @paths = <STDIN>);
my %times = map { $_ => [(lstat)[8, 9]] } @paths;
my $errors = "";
for my $path (@paths) {
  eval { renew($path, $times{$path}); 1 } or $errors .= $@;
  move_back();
}
die $errors if $errors;
