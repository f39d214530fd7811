// A disk with a volatile write cache, served by FUSE as one file for a loop device.
//
//     volatile_disk MOUNT_POINT BYTES
//
// The image is in memory. The server records every write since the last cache flush, which the loop driver sends as an
// fsync. At a power cut it stops replying, so the kernel never learns that a later write or flush is complete.
//
// Each line on standard input is a command. The reply is a line with the state: `on`, `cut` or `draining`.
//
//     state                     does nothing
//     watch DIRECTORY           notices the files that are created in the directory, until it is unmounted
//     arm FLUSHES [TEXT]        cuts the power instead of completing that many-th flush. With TEXT, the count begins
//                               when a watched directory gets a file whose name contains it
//     cut                       cuts the power now, unless it is cut already
//     drain                     replies again, so that killed processes can exit and the file system can be unmounted
//     restore UNIT PERCENT SEED undoes the writes after the cut. Of those that were cached at the cut, each aligned
//                               piece of UNIT bytes survives with a probability of PERCENT
//
// The server exits at the end of its input.

#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/inotify.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

enum { PAGE_BYTES = 4096, MAX_WRITE_BYTES = 1 << 20 };

enum state { ON, CUT, DRAINING };
static const char* const STATE_NAMES[] = {"on", "cut", "draining"};

struct write {
    size_t offset;
    size_t bytes;
    char* before;
    char* after;
};

static enum state state = ON;
static char* image;
static size_t image_bytes;
static int fuse;
static int inotify;

// The writes since the last completed flush, oldest first. The first `cached_at_cut` precede the cut.
static struct write* writes;
static size_t write_count;
static size_t write_capacity;
static size_t cached_at_cut;

// The armed cut: the flushes until it happens, or 0, and the file name that it still waits for, or "".
static unsigned flushes_left;
static char awaited_name[64];
// The flush at which the power was cut, or 0. Its reply is withheld until the disk drains.
static uint64_t interrupted_flush;

// The write cache

static void* allocated(void* memory) {
    if (!memory) err(1, "failed to allocate memory");
    return memory;
}

static char* copy_of(const char* data, size_t bytes) { return memcpy(allocated(malloc(bytes)), data, bytes); }

static void write_to_cache(size_t offset, const char* data, size_t bytes) {
    if (offset + bytes > image_bytes) errx(1, "write beyond the end of the disk");
    if (write_count == write_capacity) {
        write_capacity = 2 * write_capacity + 64;
        writes = allocated(reallocarray(writes, write_capacity, sizeof *writes));
    }
    writes[write_count++] = (struct write){offset, bytes, copy_of(image + offset, bytes), copy_of(data, bytes)};
    memcpy(image + offset, data, bytes);
}

static void make_durable(void) {
    for (size_t i = 0; i < write_count; i++) {
        free(writes[i].before);
        free(writes[i].after);
    }
    write_count = 0;
}

// Pieces survive independently, so a write can be torn, and a later write can survive without an earlier one.
static void apply_partly(const struct write* write, size_t unit, int percent) {
    for (size_t done = 0; done < write->bytes;) {
        size_t piece = unit - (write->offset + done) % unit;
        if (piece > write->bytes - done) piece = write->bytes - done;
        if (rand() % 100 < percent) memcpy(image + write->offset + done, write->after + done, piece);
        done += piece;
    }
}

// The power

static void cut(void) {
    if (state != ON) return;
    state = CUT;
    cached_at_cut = write_count;
    flushes_left = 0;
}

static void restore(size_t unit, int percent, unsigned seed) {
    srand(seed);
    for (size_t i = write_count; i-- > 0;) memcpy(image + writes[i].offset, writes[i].before, writes[i].bytes);
    for (size_t i = 0; i < cached_at_cut; i++) apply_partly(&writes[i], unit, percent);
    make_durable();
    state = ON;
}

// Consumes the pending file events, and clears `awaited_name` if one of them matches.
static void read_file_events(void) {
    _Alignas(struct inotify_event) char buffer[8192];
    ssize_t bytes;
    while ((bytes = read(inotify, buffer, sizeof buffer)) > 0) {
        for (const char* next = buffer; next < buffer + bytes;) {
            const struct inotify_event* event = (const void*)next;
            if (event->len && strstr(event->name, awaited_name)) awaited_name[0] = '\0';
            next = event->name + event->len;
        }
    }
}

// Counts a flush, and returns whether the armed cut is due.
static bool count_flush(void) {
    if (!flushes_left) return false;
    read_file_events();
    return !awaited_name[0] && --flushes_left == 0;
}

// FUSE

static void reply(uint64_t request, int error, const void* body, size_t bytes) {
    struct fuse_out_header header = {.len = sizeof header + bytes, .error = -error, .unique = request};
    struct iovec parts[] = {{&header, sizeof header}, {(void*)body, bytes}};
    // ENOENT means that the request was interrupted.
    if (writev(fuse, parts, 2) < 0 && errno != ENOENT) err(1, "failed to reply to the kernel");
}

static void serve_read(uint64_t request, const struct fuse_read_in* in) {
    size_t offset = in->offset < image_bytes ? in->offset : image_bytes;
    size_t available = image_bytes - offset;
    reply(request, 0, image + offset, in->size < available ? in->size : available);
}

static void serve_write(uint64_t request, const struct fuse_write_in* in) {
    write_to_cache(in->offset, (const char*)(in + 1), in->size);
    struct fuse_write_out out = {.size = in->size};
    reply(request, 0, &out, sizeof out);
}

static void serve_flush(uint64_t request) {
    if (count_flush()) {
        cut();
        interrupted_flush = request;
        return;
    }
    if (state == ON) make_durable();
    reply(request, 0, NULL, 0);
}

static void serve_request(void) {
    static _Alignas(struct fuse_in_header) char buffer[MAX_WRITE_BYTES + PAGE_BYTES];
    if (read(fuse, buffer, sizeof buffer) < 0) {
        if (errno == ENODEV) exit(0);  // The image was unmounted.
        if (errno == EAGAIN || errno == EINTR || errno == ENOENT) return;
        err(1, "failed to read a request");
    }
    const struct fuse_in_header* header = (const void*)buffer;
    const void* body = header + 1;
    switch (header->opcode) {
        case FUSE_INIT: {
            struct fuse_init_out out = {.major = 7,
                                        .minor = 31,
                                        .flags = FUSE_BIG_WRITES | FUSE_MAX_PAGES,
                                        .max_write = MAX_WRITE_BYTES,
                                        .max_pages = MAX_WRITE_BYTES / PAGE_BYTES};
            reply(header->unique, 0, &out, sizeof out);
            break;
        }
        case FUSE_GETATTR: {
            struct fuse_attr_out out = {.attr_valid = 1 << 30,
                                        .attr = {.ino = 1, .size = image_bytes, .mode = S_IFREG | 0600, .nlink = 1}};
            reply(header->unique, 0, &out, sizeof out);
            break;
        }
        case FUSE_STATFS: {
            struct fuse_statfs_out out = {.st.bsize = 512};
            reply(header->unique, 0, &out, sizeof out);
            break;
        }
        case FUSE_OPEN: {
            // The kernel must not cache the image, because `restore` changes it.
            struct fuse_open_out out = {.open_flags = FOPEN_DIRECT_IO};
            reply(header->unique, 0, &out, sizeof out);
            break;
        }
        case FUSE_READ:
            serve_read(header->unique, body);
            break;
        case FUSE_WRITE:
            serve_write(header->unique, body);
            break;
        case FUSE_FSYNC:
            serve_flush(header->unique);
            break;
        case FUSE_FLUSH:  // This is close(2), not a cache flush.
        case FUSE_RELEASE:
            reply(header->unique, 0, NULL, 0);
            break;
        case FUSE_FORGET:
        case FUSE_BATCH_FORGET:
        case FUSE_INTERRUPT:
            break;  // These have no reply.
        default:
            reply(header->unique, ENOSYS, NULL, 0);
    }
}

// Commands

static void run_command(const char* line) {
    size_t unit;
    int percent;
    unsigned seed;
    if (!strncmp(line, "watch ", 6)) {
        // A running node may have removed the directory.
        if (inotify_add_watch(inotify, line + 6, IN_CREATE | IN_MOVED_TO) < 0 && errno != ENOENT) err(1, "%s", line);
    } else if (!strncmp(line, "arm ", 4) && state == ON) {
        read_file_events();
        awaited_name[0] = '\0';
        if (sscanf(line, "arm %u %63s", &flushes_left, awaited_name) < 1) errx(1, "invalid command: %s", line);
    } else if (!strcmp(line, "cut")) {
        cut();
    } else if (!strcmp(line, "drain") && state != ON) {
        state = DRAINING;
        if (interrupted_flush) reply(interrupted_flush, 0, NULL, 0);
        interrupted_flush = 0;
    } else if (sscanf(line, "restore %zu %d %u", &unit, &percent, &seed) == 3 && unit && state == DRAINING) {
        restore(unit, percent, seed);
    } else if (strcmp(line, "state")) {
        errx(1, "invalid command in state %s: %s", STATE_NAMES[state], line);
    }
}

// Returns false at the end of the input. The caller waits for each reply, so stdio never buffers a second line.
static bool serve_command(void) {
    char line[4200];
    if (!fgets(line, sizeof line, stdin)) return false;
    line[strcspn(line, "\n")] = '\0';
    run_command(line);
    puts(STATE_NAMES[state]);
    fflush(stdout);
    return true;
}

int main(int argc, char** argv) {
    if (argc != 3) errx(2, "usage: volatile_disk MOUNT_POINT BYTES");
    image_bytes = strtoull(argv[2], NULL, 10);
    image = mmap(NULL, image_bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (image == MAP_FAILED) err(1, "failed to allocate the image");
    if ((inotify = inotify_init1(IN_NONBLOCK)) < 0) err(1, "failed to initialize inotify");
    if ((fuse = open("/dev/fuse", O_RDWR | O_NONBLOCK)) < 0) err(1, "failed to open /dev/fuse");

    char options[80];
    snprintf(options, sizeof options, "fd=%d,rootmode=%o,user_id=0,group_id=0", fuse, S_IFREG);
    if (mount("volatile-disk", argv[1], "fuse", 0, options)) err(1, "failed to mount %s", argv[1]);

    for (;;) {
        struct pollfd sources[] = {{.fd = STDIN_FILENO, .events = POLLIN},
                                   {.fd = state == CUT ? -1 : fuse, .events = POLLIN}};
        if (poll(sources, 2, -1) < 0 && errno != EINTR) err(1, "failed to poll");
        if (sources[0].revents) {
            if (!serve_command()) break;
        } else if (sources[1].revents) {
            serve_request();
        }
    }
    // This fails the pending requests. Otherwise the last process of a mount namespace would wait for its own replies.
    close(fuse);
    return 0;
}
