import { debianLayer } from "../support/debian_layer.ts";

/** Command of the database in an image with {@linkcode databaseLayers}. Its arguments are the directories of its volumes. */
export const DATABASE_COMMAND = ["/usr/bin/perl", "/database.pl"];

const MODULES = ["IO::Select", "IO::Socket::INET"];

/**
 * A database that costs almost no CPU time: one process that appends numbers to a log in each of its volumes, and syncs them before
 * it answers. `POST /VALUE/KNOWN` on port 8080 is answered with a line `PROCESS UPTIME LENGTH`; unless KNOWN is the name of this
 * process, a line with the values of each volume follows.
 *
 * With the variable `NEVER_SYNCS`, it only closes its log before it answers, as a site does with an upload.
 */
const DATABASE = String.raw`
use strict;
${MODULES.map((name) => `use ${name};`).join("\n")}

my $RECORD_BYTES = 16;
sub slurp { open(my $file, "<", $_[0]) or die "$_[0]: $!"; local $/; return scalar <$file> }
# A replica has the host name of its predecessor. Its id is in the path from which that file is mounted.
my ($id) = slurp("/proc/self/mountinfo") =~ m{/([0-9a-f]{12})/\S*hostname /etc/hostname } or die "no workload id";
my $process = "$id-" . substr(slurp("/proc/sys/kernel/random/uuid"), 0, 6);
if ($ENV{NEVER_SYNCS}) {
  # After a failover, the log can end in zeros.
  open(my $log, ">>", "$ARGV[0]/log") or die "$ARGV[0]/log: $!";
  my ($intact) = slurp("$ARGV[0]/log") =~ /\A([^\0]*)/;
  truncate($log, length($intact) - length($intact) % $RECORD_BYTES) or die "truncate: $!";
}
my @logs = map {
  open(my $log, ">>", "$_/log") or die "$_/log: $!";
  open(my $dir, "<", $_) or die "$_: $!";
  $ENV{NEVER_SYNCS} or $dir->sync or die "sync: $!";
  $log;
} @ARGV;

# Only the last write can have been interrupted. A greater difference between the logs remains, for the clients to see.
# After a power cut, that write may be zeros: ext4 can commit a file's new size before the data in its last block.
my ($length) = sort { $a <=> $b } map { int(length(slurp("$_/log") =~ s/\0{$RECORD_BYTES}\z//r) / $RECORD_BYTES) } @ARGV;
sub roll_back {
  for (@logs) {
    my $excess = (-s $_) - $length * $RECORD_BYTES;
    truncate($_, $length * $RECORD_BYTES) or die "truncate: $!" if $excess > 0 && $excess <= $RECORD_BYTES;
    $ENV{NEVER_SYNCS} or $_->sync or die "sync: $!";
  }
}
roll_back();

sub append {
  my ($value, $known) = @_;
  for (@logs) {
    next if syswrite($_, sprintf("%15d ", $value)) == $RECORD_BYTES;
    my $reason = "$!";
    roll_back();
    return (507, $reason);
  }
  if ($ENV{NEVER_SYNCS}) {
    close($logs[0]) and open($logs[0], ">>", "$ARGV[0]/log") or die "$ARGV[0]/log: $!";
  } else {
    $_->sync or die "sync: $!" for @logs;
  }
  my ($uptime) = split(" ", slurp("/proc/uptime"));
  my @values = $known eq $process ? () : map { slurp("$_/log") } @ARGV;
  return (200, join("\n", "$process $uptime " . ++$length, @values));
}

$SIG{TERM} = sub { exit 0 };
$SIG{PIPE} = "IGNORE";
my $server = IO::Socket::INET->new(LocalPort => 8080, Listen => 64, ReuseAddr => 1) or die "listen: $!";
my $sockets = IO::Select->new($server);
my %input;
while (1) {
  for my $socket ($sockets->can_read) {
    if ($socket == $server) {
      $sockets->add(scalar $server->accept // ());
    } elsif (!sysread($socket, $input{$socket}, 4096, length $input{$socket})) {
      delete $input{$socket};
      $sockets->remove($socket);
      close $socket;
    } elsif ($input{$socket} =~ /\r\n\r\n/) {
      my ($status, $body) = delete($input{$socket}) =~ m{^POST /(\d+)/(\S*)} ? append($1, $2) : (200, "");
      print $socket "HTTP/1.1 $status \r\ncontent-length: " . length($body) . "\r\n\r\n$body";
    }
  }
}
`;

/** Returns the layers that add the database to an image: its program, and the files of Debian's `perl-base` that it loads. */
export async function databaseLayers() {
  const list = 'print join("\n", values %INC, @DynaLoader::dl_shared_objects)';
  const args = [...["strict", ...MODULES].map((name) => `-M${name}`), "-e", list];
  const { stdout } = await new Deno.Command(DATABASE_COMMAND[0], { args, stderr: "inherit" }).output();
  const files = new TextDecoder().decode(stdout).split("\n");
  return [
    await debianLayer({ programs: [DATABASE_COMMAND[0]], files }),
    { "database.pl": { content: DATABASE } },
  ];
}
