// Loads each order at the dock that it names: worker ENDPOINTS
#include <csignal>
#include <iostream>
#include <odgm.hpp>

using namespace std::chrono_literals;

const odgm::Cancel stop;

void load(odgm::Claim& order, const odgm::Collection& locks) {
    odgm::LockOptions locking;
    locking.ttl = 120s;
    locking.cancel = stop;
    const auto dock = locks.lock(order.item().value, locking);
    std::this_thread::sleep_for(200ms);  // the work
    std::cout << "loaded " << order.item().key << " in attempt " << order.attempt() << std::endl;
    order.finish_eventually();
}

int main(int count, char** arguments) try {
    std::signal(SIGTERM, [](int) { stop.request(); });
    odgm::GridOptions connecting;
    odgm::ClaimOptions claiming;
    connecting.wait = claiming.wait = odgm::unlimited;
    connecting.cancel = claiming.cancel = stop;
    claiming.ttl = 120s;
    claiming.max_attempts = 3;
    const auto grid = odgm::Grid::connect(count > 1 ? arguments[1] : "localhost:7447", connecting);
    while (auto order = grid.collection("orders").claim(claiming)) {
        try {
            load(*order, grid.collection("locks"));
        } catch (const std::exception& error) {
            // The destructor of the order fails the attempt, or releases it after a stop.
            if (!stop.requested()) std::cerr << order->item().key << ": " << error.what() << '\n';
        }
    }
} catch (const odgm::Cancelled&) {
    return 0;
} catch (const std::exception& error) {
    std::cerr << error.what() << '\n';
    return 1;
}
