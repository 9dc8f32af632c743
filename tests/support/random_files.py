"""Changes the files of a directory at random, and describes directories. Driven by random_files.ts; needs root.

Usage: random_files.py DIRECTORY SEED. Reads one JSON request per line, and answers each with one line.
Names, sizes and times come from small sets, so that different files often look alike.
"""
import ctypes, errno, hashlib, json, mmap, os, random, select, shutil, stat, struct, sys

ROOT, rng = os.fsencode(sys.argv[1]), random.Random(int(sys.argv[2]))
NAMES = [b"a", b"b", b"c", b"d", b"-e f", b"\xff\n\\*", "ü".encode(), b"n" * 120]
# Named pipes never get the name of another file: a program that expects that file would wait for a writer.
PIPE_NAMES = [b"p", b"q"]
SIZES = [0, 7, 7, 7, 4096, 4096, 20_000, 150_000]
TIMES_NS = [0, 1_500_000_000 * 10**9, 1_500_000_000 * 10**9, 1_500_000_000 * 10**9 + 1, 4_000_000_000 * 10**9 + 5]
IDS = [0, 1, 33, 1000, 100_000]
MODES = [0o644, 0o600, 0o755, 0o444, 0, 0o4755, 0o2770, 0o1777]
MAX_DEPTH = 3
PUNCH_HOLE, KEEP_SIZE = 2, 1
libc = ctypes.CDLL(None)
# Files that stay mapped, as those of a database do.
mappings = []
# Each (inode, path) that a directory had since changes began to run in the background.
former_places = None


def walk(top):
    for name in sorted(os.listdir(top)):
        path = os.path.join(top, name)
        yield path
        if is_a(stat.S_ISDIR, path):
            yield from walk(path)


def is_a(kind, path):
    return os.path.lexists(path) and kind(os.lstat(path).st_mode)


def pick(kind=lambda mode: True, extra=()):
    return rng.choice([path for path in walk(ROOT) if is_a(kind, path)] + list(extra))


def any_file():
    return pick(stat.S_ISREG)


def no_directory(mode):
    return not stat.S_ISDIR(mode)


def place(is_pipe=False):
    """Returns a path in an existing directory. Something may be there."""
    directory = pick(stat.S_ISDIR, [ROOT])
    is_deep = directory.count(b"/") - ROOT.count(b"/") >= MAX_DEPTH
    return os.path.join(ROOT if is_deep else directory, rng.choice(PIPE_NAMES if is_pipe else NAMES))


def free_place(is_pipe=False):
    """Returns an unused path. It was often that of a file of another type."""
    path = place(is_pipe)
    if is_a(no_directory, path):
        os.unlink(path)
    elif os.path.lexists(path):
        os.rmdir(path)
    return path


def set_time(path, ns):
    os.utime(path, ns=(ns, ns), follow_symlinks=False)


def write_new(path, data, ns):
    with open(path, "xb") as file:
        file.write(data)
    if ns is not None:
        set_time(path, ns)


def create():
    write_new(free_place(), rng.randbytes(rng.choice(SIZES)), rng.choice(TIMES_NS + [None]))


def make_directory():
    os.mkdir(free_place())


def symlink():
    os.symlink(rng.choice([b"a", b"../b", b"/nowhere", b"t" * 200, b"\xfe"]), free_place())


def special():
    kind = rng.choice([stat.S_IFIFO, stat.S_IFSOCK, stat.S_IFCHR])
    os.mknod(free_place(kind == stat.S_IFIFO), kind | 0o600, os.makedev(1, rng.choice([3, 5])))


def link():
    source = pick(rng.choice([stat.S_ISREG, stat.S_ISREG, no_directory]))
    os.link(source, free_place(is_a(stat.S_ISFIFO, source)), follow_symlinks=False)


def remove():
    path = pick()
    shutil.rmtree(path) if is_a(stat.S_ISDIR, path) else os.unlink(path)


def move(source, target):
    # A directory does not return to a path between the start of one pass and the next: a move can miss that (runtime/volumes/rsync.ts).
    if former_places is not None and is_a(stat.S_ISDIR, source):
        inode = os.lstat(source).st_ino
        if (inode, target) in former_places:
            return
        former_places.add((inode, source))
    os.rename(source, target)


def rename():
    source = pick()
    move(source, place(is_a(stat.S_ISFIFO, source)))


def look_alike(source, target):
    """Creates files with the names, sizes and times of others."""
    info = os.lstat(source)
    if stat.S_ISDIR(info.st_mode):
        os.mkdir(target)
        for name in sorted(os.listdir(source)):
            look_alike(os.path.join(source, name), os.path.join(target, name))
    elif stat.S_ISREG(info.st_mode):
        write_new(target, rng.randbytes(min(info.st_size, max(SIZES))), info.st_mtime_ns)


def twin():
    source = pick()
    if not os.path.lexists(source + b"~") and not source.endswith(b"~"):
        look_alike(source, source + b"~")


def swap_twins():
    path = rng.choice([path[:-1] for path in walk(ROOT) if path.endswith(b"~")])
    for source, target in (path, path + b"."), (path + b"~", path), (path + b".", path + b"~"):
        move(source, target)


def save():
    """Replaces a file by a new one, which separates it from its hard links."""
    path = any_file()
    with open(path, "rb") as file:
        data, ns = file.read(), os.lstat(path).st_mtime_ns
    write_new(path + b".new", rng.choice([data, rng.randbytes(len(data))]), rng.choice([ns, None]))
    os.rename(path + b".new", path)


def edit(change):
    """Changes a file in place, and often sets its time back: exactly, or to the same second."""
    path = any_file()
    info = os.lstat(path)
    with open(path, "r+b", buffering=0) as file:
        change(file.fileno(), info.st_size)
    ns = rng.choice([None, info.st_mtime_ns, info.st_mtime_ns ^ 1])
    if ns is not None:
        set_time(path, ns)


def overwrite():
    def change(fd, size):
        at = rng.randrange(size + 1)
        os.pwrite(fd, rng.choice([bytes, rng.randbytes])(min(size - at, rng.choice(SIZES))), at)
    edit(change)


def append():
    edit(lambda fd, size: os.pwrite(fd, rng.randbytes(rng.choice(SIZES)), size + rng.choice([0, 0, 50_000, 1 << 20])))


def truncate():
    edit(lambda fd, size: os.ftruncate(fd, rng.choice(SIZES + [size // 2, 1 << 21])))


def punch():
    def change(fd, size):
        at, length = rng.choice([0, rng.randrange(size + 1)]), rng.choice([4096, 10_000, 1 << 20])
        libc.fallocate(fd, PUNCH_HOLE | KEEP_SIZE, ctypes.c_int64(at), ctypes.c_int64(length))
    edit(change)


def map_file():
    with open(any_file(), "r+b") as file:
        if os.fstat(file.fileno()).st_size > 0:
            mappings.append(mmap.mmap(file.fileno(), 1))
    del mappings[:-4]


def write_mapped():
    mapping = rng.choice(mappings)
    if mapping.size() > 0:
        mapping[0] = rng.randrange(256)


def chmod():
    os.chmod(pick(lambda mode: not stat.S_ISLNK(mode), [ROOT]), rng.choice(MODES))


def chown():
    os.lchown(pick(extra=[ROOT]), rng.choice(IDS), rng.choice(IDS))


def touch():
    set_time(pick(extra=[ROOT]), rng.choice(TIMES_NS))


def attribute():
    path = pick(lambda mode: stat.S_ISREG(mode) or stat.S_ISDIR(mode), [ROOT])
    # Entries of an ACL: the owner, one user, the group, the mask, others.
    entries = [(1, 6, -1), (2, rng.randrange(8), rng.choice(IDS)), (4, 4, -1), (16, rng.randrange(8), -1), (32, 0, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    name, value = rng.choice([
        ("user.a", rng.randbytes(rng.choice([0, 5, 100]))),
        ("user.b=c", rng.randbytes(100)),
        ("system.posix_acl_access", acl),
        ("system.posix_acl_default", acl) if os.path.isdir(path) else
        ("security.capability", struct.pack("<5I", 0x2000001, 1 << rng.randrange(14), 0, 0, 0)),
    ])
    os.removexattr(path, name) if name in os.listxattr(path) and rng.random() < 0.5 else os.setxattr(path, name, value)


CHANGES = {
    create: 8, make_directory: 4, symlink: 1, special: 1, link: 6, remove: 1, rename: 3, twin: 3, swap_twins: 3, save: 4,
    overwrite: 4, append: 2, truncate: 2, punch: 3, map_file: 1, write_mapped: 4, chmod: 2, chown: 2, touch: 2, attribute: 4,
}
REFUSALS = {errno.ENOENT, errno.EEXIST, errno.ENOTEMPTY, errno.EISDIR, errno.ENOTDIR, errno.EINVAL}


def change():
    try:
        rng.choices(list(CHANGES), list(CHANGES.values()))[0]()
    except IndexError:
        pass  # there is no such file yet
    except OSError as error:
        if error.errno not in REFUSALS:
            raise


def holes(fd, size):
    """Returns the ranges of whole 4 KiB blocks that have no disk space."""
    found, at = [], 0
    while at < size and (start := os.lseek(fd, at, os.SEEK_HOLE)) < size:
        try:
            at = os.lseek(fd, start, os.SEEK_DATA)
        except OSError:
            at = size  # the file ends with the hole
        found.append([-(-start // 4096) * 4096, at // 4096 * 4096])
    return [[start, end] for start, end in found if start < end]


def describe(top):
    files = {}
    for path in [top, *walk(top)]:
        info = os.lstat(path)
        attributes = os.listxattr(path, follow_symlinks=False)
        entry = files[(b"." + path[len(top):]).decode("latin1")] = {
            "mode": stat.filemode(info.st_mode),
            "owner": f"{info.st_uid}:{info.st_gid}",
            "mtimeNs": str(info.st_mtime_ns),
            "attributes": {name: os.getxattr(path, name, follow_symlinks=False).hex() for name in sorted(attributes)},
            "inode": info.st_ino,
            "size": 0,
            "content": str(info.st_rdev),
            "holes": [],
        }
        if stat.S_ISLNK(info.st_mode):
            entry["content"] = os.readlink(path).decode("latin1")
        elif stat.S_ISREG(info.st_mode):
            with open(path, "rb", buffering=0) as file:
                entry.update(size=info.st_size, content=hashlib.sha256(file.read()).hexdigest())
                entry["holes"] = holes(file.fileno(), info.st_size)
    return files


for line in sys.stdin:
    request, answer = json.loads(line), None
    for _ in range(request.get("change", 0)):
        change()
    if "describe" in request:
        answer = describe(os.fsencode(request["describe"]))
    print(json.dumps(answer), flush=True)
    if request.get("continue") and former_places is None:
        former_places = set()
    while request.get("continue") and not select.select([sys.stdin], [], [], 0.002)[0]:
        change()
