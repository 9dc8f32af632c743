# Usage: ORIGINAL VOLUME TIME RSYNC-OPTION…, with the paths that were edited in ORIGINAL on standard input, each like "./a" and ended by NUL.
# Repeats these edits in VOLUME. If one collides with a change that VOLUME has had after TIME, it prints such paths and changes nothing.
use strict;
use Cwd;

my ($original, $volume, $time, @options) = @ARGV;
$/ = "\0";

# Returns a hash with 2 for each path in a file, and 1 for the directories around them.
sub read_paths {
  my ($file) = @_;
  my %paths = ("." => 1);
  while (my $path = <$file>) {
    chomp $path;
    $paths{$path} = 2;
    $paths{$path} ||= 1 while $path =~ s{/[^/]*\z}{};
  }
  return %paths;
}

sub names_in {
  opendir(my $entries, $_[0]) or die "$_[0]: $!\n";
  return grep { !/^\.\.?\z/ } readdir $entries;
}

sub is_directory { return lstat($_[0]) && -d _ }

chdir $volume or die "$volume: $!\n";
my %edited = read_paths(\*STDIN);
open(my $found, "-|", "find", ".", "-ignore_readdir_race", "-newerct", $time, "-print0") or die "find: $!\n";
my %written = read_paths($found);
close $found or die "cannot search the volume\n";

my (%due, @collisions);

sub plan {
  my ($parent) = @_;
  my %is_kept = map { $_ => 1 } names_in("$original/$parent");
  my @present = names_in($parent);
  my @files = grep { $written{"$parent/$_"} && !is_directory("$parent/$_") } @present;
  for my $name (grep { $edited{"$parent/$_"} } sort keys %is_kept) {
    my $path = "$parent/$name";
    if ($written{$path} && is_directory($path) && is_directory("$original/$path")) { plan($path) }
    # A database and its journal, such as app.db and app.db-wal, count as one file.
    elsif ($written{$path} || grep { /^\Q$name\E[-.]/ || $name =~ /^\Q$_\E[-.]/ } @files) { push @collisions, $path }
    else { push @{ $due{$parent} }, $name }
  }
  return if $edited{$parent} != 2;
  for my $name (grep { !$is_kept{$_} && !$written{"$parent/$_"} } @present) {
    # A service may have renamed another directory to this path, whose files the user has not deleted.
    my $around = $parent;
    $around =~ s{/[^/]*\z}{} while $around ne "." && $written{$around} != 2;
    if ($around eq ".") { push @{ $due{$parent} }, $name }
    else { push @collisions, "$parent/$name" }
  }
}

plan(".");
print map { "$_\0" } @collisions;
exit if @collisions;
for my $parent (sort keys %due) {
  # A service may have put a symbolic link there meanwhile.
  my $target = $volume . substr($parent, 1);
  chdir($target) && getcwd() eq $target or die "$parent: it was replaced meanwhile\n";
  open(my $list, "|-", "rsync", @options, qw(--recursive --delete --force --from0 --files-from=-), "$original/$parent/", ".")
    or die "rsync: $!\n";
  print $list map { "./$_\0" } grep { lstat "$original/$parent/$_" } @{ $due{$parent} };
  close $list or exit 1;
  for my $name (grep { !lstat "$original/$parent/$_" } @{ $due{$parent} }) {
    system("rm", "--recursive", "--force", "--", $name) == 0 or exit 1;
  }
}
