"""Writers that sync each record, for power cuts. The content of a record follows from its writer and its number.

records.py write DIR         runs all writers in parallel until the first error. Prints COUNTS with zeros, and then a writer's name for
                             each confirmed record, and `trim` for each trim. A name on its input ends all other writers; it then prints `solo`.
records.py check DIR COUNTS  prints a line for each record that is missing or damaged. COUNTS has the confirmed ones by writer, as JSON.
"""
import ctypes, errno, fcntl, itertools, json, mmap, os, random, struct, sys, threading

SECTOR, PAGE = 512, 4096
# See linux/fs.h and linux/falloc.h.
FIBMAP, FITRIM, BLKZEROOUT = 1, 0xC0185879, 0x127F
PUNCH_HOLE, ZERO_RANGE = 0x03, 0x11
# Mean pause between the records of a writer, seconds.
PAUSE = 0.02
libc = ctypes.CDLL(None, use_errno=True)


def content(name, index, size):
    """No two sectors are equal, so one in the wrong place is noticed."""
    sectors = (f"{name} {index} {at}".ljust(32).encode() * 16 for at in range(0, size, SECTOR))
    return b"".join(sectors)[:size]


def read(path):
    try:
        with open(path, "rb") as file:
            return file.read()
    except FileNotFoundError:
        return None


def write(fd, data, offset):
    with mmap.mmap(-1, len(data)) as aligned:
        aligned.write(data)
        if os.pwrite(fd, aligned, offset) != len(data):
            raise OSError("the write is incomplete")


def fallocate(fd, mode, offset, size):
    if libc.fallocate(fd, mode, ctypes.c_int64(offset), ctypes.c_int64(size)) != 0:
        raise OSError(ctypes.get_errno(), "fallocate has failed")


def is_supported(call, *args):
    try:
        call(*args)
        return True
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise
        return False


class InFile:
    """Each record overwrites `parts` of a file's `slots`. Without slots it is appended."""

    def __init__(self, name, size, slots=None, parts=1, flags=0, pause=PAUSE):
        self.name, self.size, self.slots, self.parts, self.flags, self.pause = name, size, slots, parts, flags, pause

    def prepare(self):
        self.fd = os.open(self.name, os.O_RDWR | os.O_CREAT | self.flags)

    def slots_of(self, index):
        return [index] if self.slots is None else random.Random(index).sample(range(self.slots), self.parts)

    def data(self, index, slot):
        return content(self.name, f"{index}.{slot}", self.size)

    def commit(self, index):
        for slot in self.slots_of(index):
            write(self.fd, self.data(index, slot), slot * self.size)
        if not self.flags & os.O_DSYNC:
            os.fdatasync(self.fd)

    def lost(self, count):
        stored, latest = read(self.name) or b"", {slot: index for index in range(count) for slot in self.slots_of(index)}
        for slot, index in latest.items():
            # Any sectors of the first unconfirmed record may have arrived.
            allowed = [self.data(index, slot)] + [self.data(count, slot) for each in self.slots_of(count) if each == slot]
            found = stored[slot * self.size:][:self.size]
            sectors = (slice(at, at + SECTOR) for at in range(0, self.size, SECTOR))
            if found not in allowed and not all(any(found[at] == data[at] for data in allowed) for at in sectors):
                yield index


class Zeroing(InFile):
    """Every second record zeroes the one before, in one of two ways."""

    def slots_of(self, index):
        return [index // 2 % self.slots]

    def data(self, index, slot):
        return bytes(self.size) if index % 2 else super().data(index, slot)

    def commit(self, index):
        if index % 2 == 0:
            return super().commit(index)
        self.zero(self.slots_of(index)[0] * self.size, may_unmap=index % 4 == 1)

    def zero(self, offset, may_unmap):
        fallocate(self.fd, PUNCH_HOLE if may_unmap else ZERO_RANGE, offset, self.size)
        os.fsync(self.fd)


class DeviceZeroing(Zeroing):
    """Has the device zero a page of the file. ext4 relies on such requests, but sends them too rarely for a test."""

    def prepare(self):
        super().prepare()
        number = os.fstat(self.fd).st_dev
        name = os.path.basename(os.readlink(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}"))
        self.device = os.open(f"/dev/{name}", os.O_WRONLY)

    def zero(self, offset, may_unmap):
        (block,) = struct.unpack("i", fcntl.ioctl(self.fd, FIBMAP, struct.pack("i", offset // PAGE)))
        assert block > 0
        if not (may_unmap and is_supported(fallocate, self.device, PUNCH_HOLE, block * PAGE, PAGE)):
            fcntl.ioctl(self.device, BLKZEROOUT, struct.pack("QQ", block * PAGE, PAGE))
        # Flushes the device. A sync of the device itself would also write the cached metadata of ext4.
        os.fdatasync(self.fd)


class Renaming:
    """Each record atomically replaces one of a few files."""

    FILES = 3

    def __init__(self, name, size, pause=PAUSE):
        self.name, self.size, self.pause = name, size, pause

    def prepare(self):
        self.directory = os.open(".", os.O_RDONLY)

    def path(self, index):
        return f"{self.name}{index % self.FILES}"

    def data(self, index):
        return content(self.name, index, self.size)

    def commit(self, index):
        with open(f"{self.name}.new", "wb") as draft:
            write(draft.fileno(), self.data(index), 0)
            os.fsync(draft)
        os.rename(draft.name, self.path(index))
        os.fsync(self.directory)

    def lost(self, count):
        for index in range(count)[-self.FILES:]:
            allowed = [self.data(each) for each in (index, count) if self.path(each) == self.path(index)]
            if read(self.path(index)) not in allowed:
                yield index


class Deleting(Renaming):
    """Every second record deletes the file of the one before, and trims the free space if the device can."""

    def path(self, index):
        return f"{self.name}{index // 2}"

    def data(self, index):
        return None if index % 2 else super().data(index)

    def commit(self, index):
        if index % 2 == 0:
            return super().commit(index)
        os.unlink(self.path(index))
        os.fsync(self.directory)
        if is_supported(fcntl.ioctl, self.directory, FITRIM, struct.pack("QQQ", 0, 2**63, 0)):
            os.write(1, b"trim\n")

    def lost(self, count):
        for index in range(0, count, 2):
            allowed = [None] if index + 1 < count else [None, self.data(index)]
            if read(self.path(index)) not in allowed:
                yield index + 1


WRITERS = [
    InFile("overwrite", 2 * PAGE, slots=8),
    InFile("scatter", PAGE, slots=128, parts=8),
    InFile("append", 700),
    InFile("large", 300 * PAGE, slots=3, pause=10 * PAUSE),
    InFile("direct", 16 * PAGE, slots=8, flags=os.O_DIRECT | os.O_DSYNC),
    Zeroing("zero", 5 * PAGE + SECTOR, slots=5),
    DeviceZeroing("device-zero", PAGE, slots=5, flags=os.O_DIRECT),
    Renaming("rename", 20_000),
    Deleting("delete", 64 * PAGE),
]


def keep_writing(writer, stop):
    try:
        for index in itertools.count():
            writer.commit(index)
            os.write(1, f"{writer.name}\n".encode())
            if stop.wait(random.uniform(0, 2 * writer.pause)):
                return
    except Exception as error:
        os.write(2, f"{writer.name}: {error!r}\n".encode())
        os._exit(1)


os.chdir(sys.argv[2])
if sys.argv[1] == "check":
    counts = json.loads(sys.argv[3])
    for writer in WRITERS:
        for index in sorted(set(writer.lost(counts[writer.name]))):
            print(f"{writer.name} {index + 1} of {counts[writer.name]}")
else:
    for writer in WRITERS:
        writer.prepare()
    os.fsync(os.open(".", os.O_RDONLY))
    print(json.dumps({writer.name: 0 for writer in WRITERS}), flush=True)
    stops = {each.name: threading.Event() for each in WRITERS}
    threads = {each.name: threading.Thread(target=keep_writing, args=[each, stops[each.name]]) for each in WRITERS}
    for thread in threads.values():
        thread.start()
    others = threads.keys() - {sys.stdin.readline().strip()}
    for name in others:
        stops[name].set()
    for name in others:
        threads[name].join()
    os.write(1, b"solo\n")
