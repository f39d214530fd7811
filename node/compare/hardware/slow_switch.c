// Forwards IPv4 packets between TUN devices after a fixed delay, in order and without a limit on bandwidth.
//
//     slow_switch DELAY_NANOSECONDS DESCRIPTOR...
//
// An address that ends in N belongs to the Nth descriptor, counted from 1. Each packet keeps its virtio header, so
// the kernel computes no checksums.
//
// The switch prints a line when it is ready, and exits at the end of its input.

#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <linux/virtio_net.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

enum { SECOND = 1000000000, IP_START = sizeof(struct virtio_net_hdr), DESTINATION_LAST_BYTE = IP_START + 19 };

struct packet {
    struct packet* next;
    int64_t due;
    int destination;
    ssize_t bytes;
    uint8_t data[IP_START + UINT16_MAX];
};

static int64_t delay;
// The queue of delayed packets, and a stack of free buffers.
static struct packet *oldest, *newest, *spare;

static int64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (int64_t)time.tv_sec * SECOND + time.tv_nsec;
}

// A time of 0 stops the timer.
static void set_timer(int timer, int64_t due) {
    static int64_t current;
    if (due == current) return;
    current = due;
    struct itimerspec setting = {.it_value = {due / SECOND, due % SECOND}};
    if (timerfd_settime(timer, TFD_TIMER_ABSTIME, &setting, NULL)) err(1, "failed to set the timer");
}

static void receive(int device, const struct pollfd* ports, int last_port) {
    if (!spare && !(spare = calloc(1, sizeof *spare))) err(1, "failed to allocate memory");
    struct packet* packet = spare;
    if ((packet->bytes = read(device, packet->data, sizeof packet->data)) < 0) err(1, "failed to read a packet");
    if (packet->bytes <= DESTINATION_LAST_BYTE || packet->data[IP_START] >> 4 != 4) return;
    int port = packet->data[DESTINATION_LAST_BYTE];
    if (port < 1 || port > last_port) return;

    spare = packet->next;
    packet->next = NULL;
    packet->due = now() + delay;
    packet->destination = ports[port].fd;
    *(oldest ? &newest->next : &oldest) = packet;
    newest = packet;
}

static void send_oldest(void) {
    struct packet* packet = oldest;
    if (write(packet->destination, packet->data, packet->bytes) < 0) err(1, "failed to write a packet");
    oldest = packet->next;
    packet->next = spare;
    spare = packet;
}

int main(int argc, char** argv) {
    if (argc < 3) errx(2, "usage: slow_switch DELAY_NANOSECONDS DESCRIPTOR...");
    delay = atoll(argv[1]);
    int last_port = argc - 2;
    struct pollfd sources[last_port + 2];
    for (int i = 0; i <= last_port; i++) {
        sources[i] = (struct pollfd){.fd = i ? atoi(argv[i + 1]) : STDIN_FILENO, .events = POLLIN};
    }
    // A timeout of poll would be set again after each packet, which is slow in a virtual machine.
    int timer = timerfd_create(CLOCK_MONOTONIC, 0);
    if (timer < 0) err(1, "failed to create a timer");
    sources[last_port + 1] = (struct pollfd){.fd = timer, .events = POLLIN};
    dprintf(STDOUT_FILENO, "ready\n");

    while (!sources[0].revents) {
        while (oldest && oldest->due <= now()) send_oldest();
        set_timer(timer, oldest ? oldest->due : 0);
        if (poll(sources, last_port + 2, -1) < 0 && errno != EINTR) err(1, "failed to poll");
        for (int i = 1; i <= last_port; i++) {
            if (sources[i].revents) receive(sources[i].fd, sources, last_port);
        }
    }
    return 0;
}
