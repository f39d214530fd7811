// A disk image in memory whose cache flushes take a fixed time, served by FUSE as one file for a loop device.
//
//     slow_disk MOUNT_POINT BYTES FLUSH_NANOSECONDS
//
// Reads and writes stay in the kernel (FUSE passthrough, Linux 6.9). Only flushes arrive here, as fsync requests.
// The loop device serves no other request during a flush.
//
// The server prints a line when it is ready, and exits at the end of its input.

#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

// The parts of protocol version 7.40 that older headers lack.
enum { INIT_EXTENDED = 1 << 30, INIT2_PASSTHROUGH = 1 << 5, OPEN_PASSTHROUGH = 1 << 7 };
struct init_reply {
    uint32_t major, minor, max_readahead, flags, defaults[4], flags2, max_stack_depth, unused[6];
};
struct open_reply {
    uint64_t handle;
    uint32_t flags;
    int32_t backing_id;
};
struct backing_file {
    int32_t descriptor, unused[3];
};
#define REGISTER_BACKING_FILE _IOW(229, 1, struct backing_file)

static int fuse;
static int backing_id;
static off_t image_bytes;
static struct timespec flush_time;

static void reply(uint64_t request, int error, void* body, size_t bytes) {
    struct fuse_out_header header = {.len = sizeof header + bytes, .error = -error, .unique = request};
    struct iovec parts[] = {{&header, sizeof header}, {body, bytes}};
    // ENOENT means that the request was interrupted.
    if (writev(fuse, parts, 2) < 0 && errno != ENOENT) err(1, "failed to reply to the kernel");
}

static void serve_request(void) {
    _Alignas(struct fuse_in_header) char buffer[FUSE_MIN_READ_BUFFER];
    if (read(fuse, buffer, sizeof buffer) < 0) {
        if (errno == ENODEV) exit(0);  // The image was unmounted.
        if (errno == EAGAIN || errno == EINTR || errno == ENOENT) return;
        err(1, "failed to read a request");
    }
    const struct fuse_in_header* header = (const void*)buffer;
    switch (header->opcode) {
        case FUSE_INIT: {
            struct init_reply out = {
                .major = 7, .minor = 40, .flags = INIT_EXTENDED, .flags2 = INIT2_PASSTHROUGH, .max_stack_depth = 1};
            reply(header->unique, 0, &out, sizeof out);
            break;
        }
        case FUSE_GETATTR: {
            struct fuse_attr_out out = {.attr_valid = 1 << 30,
                                        .attr = {.ino = 1, .size = image_bytes, .mode = S_IFREG | 0600, .nlink = 1}};
            reply(header->unique, 0, &out, sizeof out);
            break;
        }
        case FUSE_OPEN: {
            struct open_reply out = {.flags = OPEN_PASSTHROUGH, .backing_id = backing_id};
            reply(header->unique, 0, &out, sizeof out);
            break;
        }
        case FUSE_FSYNC:
            nanosleep(&flush_time, NULL);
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

static void mount_image(const char* path) {
    struct backing_file image = {.descriptor = memfd_create("image", 0)};
    if (image.descriptor < 0 || ftruncate(image.descriptor, image_bytes)) err(1, "failed to create the image");
    if ((fuse = open("/dev/fuse", O_RDWR | O_NONBLOCK)) < 0) err(1, "failed to open /dev/fuse");
    char options[80];
    snprintf(options, sizeof options, "fd=%d,rootmode=%o,user_id=0,group_id=0", fuse, S_IFREG);
    if (mount("slow-disk", path, "fuse", 0, options)) err(1, "failed to mount %s", path);
    serve_request();  // The mount has queued FUSE_INIT.
    if ((backing_id = ioctl(fuse, REGISTER_BACKING_FILE, &image)) < 0) {
        warn("failed to enable FUSE passthrough, which needs Linux 6.9");
        umount2(path, MNT_DETACH);
        exit(1);
    }
}

int main(int argc, char** argv) {
    if (argc != 4) errx(2, "usage: slow_disk MOUNT_POINT BYTES FLUSH_NANOSECONDS");
    image_bytes = atoll(argv[2]);
    flush_time = (struct timespec){atoll(argv[3]) / 1000000000, atoll(argv[3]) % 1000000000};
    mount_image(argv[1]);
    dprintf(STDOUT_FILENO, "ready\n");

    struct pollfd sources[] = {{.fd = STDIN_FILENO, .events = POLLIN}, {.fd = fuse, .events = POLLIN}};
    while (!sources[0].revents) {
        if (poll(sources, 2, -1) < 0 && errno != EINTR) err(1, "failed to poll");
        if (sources[1].revents) serve_request();
    }
    // This fails the pending requests. Otherwise the last process of a mount namespace would wait for its own replies.
    close(fuse);
    return 0;
}
