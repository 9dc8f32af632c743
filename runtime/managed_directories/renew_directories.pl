# Usage: TREE RSYNC-OPTION…, with inode numbers of directories on standard input, one per line. Prints how many
# directories of TREE have such a number, or are above one that has.
# Replaces each of them with a new one that has the same entries. A process that still has the old
# directory open can then neither read nor write the files. The entries are moved to TREE.new, and the link
# TREE.old points to the directory that they came from. After a failure, or in the next run after a crash,
# they are moved back.
my ($tree, @options) = @ARGV;
my ($new, $link) = ("$tree.new", "$tree.old");

# Renames a file that may be immutable.
sub move {
  my ($from, $to) = @_;
  return if rename($from, $to);
  my $was_immutable = set_immutable($from, 0);
  my $error = rename($from, $to) ? "" : "$from: $!\n";
  set_immutable($error ? $from : $to, 1) if $was_immutable;
  die $error if $error;
}

sub move_entries {
  my ($from, $to) = @_;
  for my $name (entries_of($from)) {
    lstat "$to/$name" and die "$to/$name: it was created anew\n";
    move("$from/$name", "$to/$name");
  }
}

sub move_back {
  if (-d $new) {
    my $path = readlink $link;
    my $was_immutable = set_immutable($path, 0);
    move_entries($new, $path);
    set_immutable($path, 1) if $was_immutable;
    rmdir $new or die "$new: $!\n";
  }
  unlink $link;
}

# A write block makes directories immutable. Programs in them could create files while they are not,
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
  set_immutable($path, 1) if $was_immutable;
  die $error unless $is_done;
}

move_back();
my %held = map { chomp; $_ => 1 } <STDIN>;
my $device = (lstat $tree)[0];
my %chosen;
%held and walk($tree, sub {
  my ($path) = @_;
  my ($its_device, $inode) = lstat $path;
  -d _ or return 0;
  if ($held{$inode} && $its_device == $device) {
    for (; length $path >= length $tree; $path =~ s{/[^/]*\z}{}) { $chosen{$path} = 1 }
  }
  return 1;
});
my @paths = sort { length $b <=> length $a } keys %chosen;
print scalar @paths;
my %times = map { $_ => [(lstat)[8, 9]] } @paths;
my $errors = "";
for my $path (@paths) {
  eval { renew($path, $times{$path}); 1 } or $errors .= $@;
  move_back();
}
die $errors if $errors;
