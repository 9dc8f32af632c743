# Usage: TREE RSYNC-OPTION…, with NUL-terminated paths of directories on standard input, deepest first.
# Replaces each directory with a new one that has the same entries. A process that still has the old
# directory open can then neither read nor write the files. The entries are moved to TREE.new, and the link
# TREE.old points to the directory that they came from. After a failure, or in the next run after a crash,
# they are moved back.
use strict;

my ($tree, @options) = @ARGV;
my ($new, $link) = ("$tree.new", "$tree.old");

sub move_entries {
  my ($from, $to) = @_;
  opendir(my $entries, $from) or die "$from: $!\n";
  for my $name (grep { !/^\.\.?\z/ } readdir $entries) {
    lstat "$to/$name" and die "$to/$name: it was created anew\n";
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

sub renew {
  my ($path) = @_;
  symlink($path, $link) or die "$link: $!\n";
  system("rsync", @options, "--exclude=*", "$path/", "$new/") == 0 or die "$path: cannot copy its attributes\n";
  move_entries($path, $new);
  rename($new, $path) or die "$path: $!\n";
}

move_back();
$/ = "\0";
chomp(my @paths = <STDIN>);
my %times = map { $_ => [(lstat)[8, 9]] } @paths;
my $errors = "";
for my $path (@paths) {
  eval { renew($path) } or $errors .= $@;
  move_back();
  utime(@{ $times{$path} }, $path);
}
die $errors if $errors;
