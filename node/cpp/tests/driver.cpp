// Runs one call of the client for each line of JSON on stdin, and prints its result as a line of JSON.
// The steps are those of shard/client/tests/README.md and some more. The assertions are in the Python files.
#include <odgm.hpp>
// The header comes first, to show that it needs no other.
#include <sys/wait.h>

#include <iostream>
#include <sstream>

#include "example.inc"

namespace {

using odgm::Duration;
using odgm::Json;

/// The blocks of docs/build/cpp.md after the first.
void manual(const z_owned_session_t& session) {
#include "manual.inc"
}

template <class Type>
void set(Type& option, const Json& step, const char* name) {
    if (step.contains(name)) option = step.at(name).get<Type>();
}

void set(Duration& option, const Json& step, const char* name) {
    if (step.contains(name)) option = Duration(step.at(name).get<std::int64_t>());
}

template <class Type>
void set(std::optional<Type>& option, const Json& step, const char* name) {
    if (step.contains(name)) set(option.emplace(), step, name);
}

#define SET(name) set(options.name, step, #name)

/// Reads a string, or a list of bytes.
std::string text(const Json& step, const char* name, const char* absent = "") {
    if (!step.contains(name) || step.at(name).is_string()) return step.value(name, absent);
    std::string bytes;
    for (const auto& byte : step.at(name)) bytes += static_cast<char>(byte.get<std::int64_t>());
    return bytes;
}

/// Runs a function in a thread, which the destructor joins.
struct Background {
    explicit Background(const std::function<void()>& work) : thread(work) {}
    ~Background() { thread.join(); }
    std::thread thread;
};

struct OwnSession {
    explicit OwnSession(const Json& settings) {
        z_owned_config_t config;
        if (zc_config_from_str(&config, settings.dump().c_str()) != Z_OK ||
            z_open(&owned, z_move(config), nullptr) != Z_OK) {
            throw std::runtime_error("failed to open the session");
        }
    }
    ~OwnSession() {
        std::thread([this] { z_drop(z_move(owned)); }).join();
    }
    z_owned_session_t owned{};
};

Json retries(const Json& step) {
    odgm::detail::Retry retry("key", text(step, "rid"));
    auto left = step.at("replies").size();
    for (const auto& reply : step.at("replies")) {
        std::optional<odgm::detail::Refusal> refusal;
        if (!reply.is_null()) refusal = odgm::detail::decode_refusal(reply);
        if (!refusal) retry.unanswered();
        retry.after(refusal, --left == 0 && step.value("times_out", false) ? Duration() : odgm::unlimited);
    }
    return "retry";
}

/// Returns the code that decides a query with these error replies.
Json decisive(const Json& step) {
    odgm::detail::Replies replies({odgm::detail::Parameters{{"rid", text(step, "rid")}}});
    for (const auto& body : step.at("replies")) {
        replies.take({Z_SAMPLE_KIND_PUT, true, "", body.dump(), "application/json", ""});
    }
    return replies.refusal ? Json(replies.refusal->code) : Json();
}

/// Returns when each check ends, and the endpoint after it.
Json moves(const Json& step) {
    using Step = odgm::detail::Failover::Step;
    odgm::detail::Failover failover(0);
    auto results = Json::array();
    for (const auto& script : step.at("checks")) {
        Duration now(script.at("begins").get<std::int64_t>());
        for (odgm::detail::Check check{now};; ++now) {
            for (const auto& probe : script.at("served")) {
                if (probe.at(2) != now.count()) continue;
                check.served(probe.at(0).get<std::size_t>(), Duration(probe.at(1).get<std::int64_t>()), now);
            }
            const auto next = failover.step(check, now);
            if (next == Step::stay || next == Step::move) break;
        }
        results.push_back({now.count(), failover.current()});
    }
    return results;
}

class Driver {
public:
    ~Driver() {
        odgm::detail::best_effort([this] {
            for (const auto& step : at_exit_) run(step);
        });
    }

    Json run(const Json& step) {
        if (cancel_.requested()) cancel_ = odgm::Cancel();
        std::optional<Background> timer;
        if (step.contains("cancel_after")) {
            timer.emplace([&] {
                std::this_thread::sleep_for(Duration(step.at("cancel_after").get<std::int64_t>()));
                cancel_.request();
            });
        }
        try {
            return {{"gives", call(text(step, "do"), step)}};
        } catch (const odgm::OutcomeUnknown& error) {
            return {{"fails", "unknown"}, {"message", error.what()}, {"rid", error.rid()}};
        } catch (const odgm::Error& error) {
            return {{"fails", error.code()}, {"message", error.what()}, {"details", error.details()}};
        }
    }

private:
    Json call(const std::string& op, const Json& step) {
        const auto id = text(step, "id"), key = text(step, "key");
        if (op == "retries") return retries(step);
        if (op == "decisive") return decisive(step);
        if (op == "connect") return connect(step);
        if (op == "manual") return printed(text(step, "endpoint"));
        if (op == "close") return z_close(z_loan_mut(session_.value().owned), nullptr) == Z_OK;
        if (op == "get" || op == "describe") return get(op, key);
        if (op == "list") return list(step);
        if (op == "watch") return watch(id, step);
        if (op == "next") return next(id, step);
        if (op == "position") return watches_.at(id).position().value_or("");
        if (op == "lock") return lock(id, step);
        if (op == "claim") return claim(id, step);
        if (op == "failed") return failed();
        if (op == "contend") return contend();
        if (op == "mistake") return mistake(key, text(step, "kind")).revision;
        if (op == "fork") return in_child(step.at("steps"));
        if (op == "at_exit") return at_exit_ = step.at("steps");
        if (op == "moves") return moves(step);
        if (op == "locks") return lock_many(key, step.at("count").get<std::size_t>());
        if (op == "captured") return captured(key, step);
        if (op == "stored_key") return things_->stored_key(key);
        if (op == "captured_key") return things_->captured_key(key).value_or("");
        if (op == "cancel") return cancel_.request(), claims_.erase(id);
        if (op == "shut_down") return cancel_.request(), clear(), Json();
        if (op == "drop") return locks_.erase(id) + claims_.erase(id);
        if (locks_.count(id) != 0) return use(op, locks_.at(id));
        if (claims_.count(id) != 0) return use(op, claims_.at(id));
        return write(op, key, step);
    }

    Json connect(const Json& step) {
        odgm::GridOptions options;
        options.cancel = cancel_;
        SET(root), SET(timeout), SET(attempt_timeout), SET(wait), SET(user), SET(password), SET(cacert), SET(cert);
        if (!options.cert.empty()) SET(key);
        const auto grid = step.contains("zenoh") ? odgm::Grid(z_loan(session_.emplace(step.at("zenoh")).owned), options)
                                                 : odgm::Grid::connect(text(step, "endpoints"), options);
        things_ = grid.collection(text(step, "collection"));
        return {};
    }

    Json printed(const std::string& endpoint) {
        std::ostringstream output;
        const std::shared_ptr<std::streambuf> restore(std::cout.rdbuf(output.rdbuf()),
                                                      [](auto* old) { std::cout.rdbuf(old); });
        example(endpoint);
        manual(session_.value().owned);
        return output.str();
    }

    Json write(const std::string& op, const std::string& key, const Json& step) {
        odgm::WriteOptions options;
        SET(if_revision), SET(if_created), SET(if_absent), SET(if_present), SET(incarnation);
        SET(ttl), SET(encoding), SET(attachment), SET(rid);
        if (op == "put") return things_->put(key, text(step, "value"), options).revision;
        if (op == "merge") return things_->merge(key, step.at("patch"), options).revision;
        if (op == "erase") return things_->erase(key, options).revision;
        if (op == "increment") return things_->increment(key, step.value("by", std::int64_t{1}), options);
        if (op == "touch") return things_->touch(key, odgm::unlimited, options).expires_unix_ms;
        if (op != "put_back") throw std::invalid_argument("unknown step " + op);
        things_->put_back(key);
        return {};
    }

    Json get(const std::string& op, const std::string& key) {
        const auto item = things_->get(key);
        if (!item || op == "get") return item ? Json(item->value) : Json();
        return {odgm::detail::hex(item->value),
                item->encoding,
                item->attachment,
                item->partition,
                item->version,
                std::chrono::system_clock::to_time_t(item->time)};
    }

    /// After `pause_at` keys, gives null and waits for a line.
    Json list(const Json& step) {
        odgm::ListOptions options;
        SET(start), SET(stop), SET(limit), SET(page_size), SET(reverse);
        options.where = filters(step);
        auto keys = Json::array();
        things_->for_each(text(step, "pattern", "*"), options, [&](const odgm::Item& item) {
            keys.push_back(item.key);
            if (keys.size() != step.value("pause_at", std::size_t{0})) return;
            std::cout << R"({"gives": null})" << std::endl;
            std::cin.ignore(1000, '\n');
        });
        return keys;
    }

    Json watch(const std::string& id, const Json& step) {
        odgm::WatchOptions options{true, std::nullopt, cancel_};
        SET(initial), SET(after);
        watches_.insert_or_assign(id, things_->watch(text(step, "pattern", "**"), options));
        return {};
    }

    Json next(const std::string& id, const Json& step) {
        const auto event = watches_.at(id).poll(Duration(step.value("wait", std::int64_t{50'000})));
        return event ? Json::array({event->key, event->deleted ? Json() : Json(event->value)}) : Json();
    }

    Json lock(const std::string& id, const Json& step) {
        odgm::LockOptions options{Duration(600'000), Duration(), id, cancel_};
        SET(ttl), SET(wait);
        return locks_.insert_or_assign(id, things_->lock(text(step, "key"), options)).first->second.token();
    }

    Json claim(const std::string& id, const Json& step) {
        odgm::ClaimOptions options{Duration(600'000)};
        options.cancel = cancel_;
        SET(ttl), SET(wait), SET(max_attempts), SET(retry_delay), SET(renew);
        auto found = things_->claim(options);
        if (!found) return {};
        const auto& kept = claims_.insert_or_assign(id, std::move(*found)).first->second;
        return Json::array({kept.item().key, kept.attempt()});
    }

    static Json use(const std::string& op, odgm::Lock& lock) {
        if (op == "wait_lost") return lock.wait_lost();
        return op == "release" ? lock.release() : lock.held();
    }

    static Json use(const std::string& op, odgm::Claim& claim) {
        if (op == "finish") claim.finish();
        if (op == "finish_eventually") claim.finish_eventually();
        if (op == "fail") claim.fail("no pallets");
        if (op == "release") claim.release();
        if (op == "renew") claim.renew();
        return claim.held();
    }

    void clear() { watches_.clear(), locks_.clear(), claims_.clear(), things_.reset(); }

    Json lock_many(const std::string& prefix, std::size_t count) {
        for (std::size_t number = 0; number < count; ++number) {
            const auto name = prefix + std::to_string(number);
            locks_.insert_or_assign(name, things_->lock(name, {Duration(600'000)}));
        }
        return {};
    }

    static std::vector<odgm::Filter> filters(const Json& step) {
        const auto where = step.value("where", Json());
        if (where.is_null()) return {};
        return {odgm::Filter(where.at(0).get<std::string>(), where.at(1).get<std::string>(), where.at(2))};
    }

    Json captured(const std::string& keys, const Json& step) {
        auto values = Json::object();
        for (const auto& [name, item] : things_->captured(keys, filters(step))) values[name] = item.value;
        return values;
    }

    Json failed() {
        auto failures = Json::array();
        for (const auto& failure : things_->failed())
            failures.push_back({failure.key, failure.attempts, failure.reason});
        return failures;
    }

    /// Three threads each add 5 to `n`, protected only by a lock.
    Json contend() {
        const auto add = [this] {
            for (int round = 0; round < 5; ++round) {
                const auto held = things_->lock("n.lock");
                const auto item = things_->get("n");
                things_->put("n", (item ? std::stoi(item->value) : 0) + 1);
            }
        };
        const Background first(add), second(add), third(add);
        return {};
    }

    odgm::Written mistake(const std::string& key, const std::string& kind) {
        if (kind == "nan") return things_->merge(key, {{"a", std::nan("")}});
        if (kind == "infinity") return things_->put(key, HUGE_VAL);
        if (kind == "braces") return things_->merge(key, {"a", 2});
        if (kind == "unparsed") return things_->put(key, Json::parse("{", nullptr, false));
        return things_->put(key, static_cast<const char*>(nullptr));
    }

    /// Runs the steps in a child, which then destroys its objects. Returns 0 if each gave or failed as it says.
    int in_child(const Json& steps) {
        int status = -1;
        if (const auto child = fork()) return waitpid(child, &status, 0) == child ? status : -1;
        alarm(60);
        for (const auto& step : steps) {
            const auto* outcome = step.contains("fails") ? "fails" : "gives";
            if (run(step)[outcome] != step.at(outcome)) _exit(1);
        }
        clear();
        _exit(0);
    }

    Json at_exit_;
    std::optional<OwnSession> session_;
    std::optional<odgm::Collection> things_;
    odgm::Cancel cancel_;
    std::map<std::string, odgm::Watch> watches_;
    std::map<std::string, odgm::Lock> locks_;
    std::map<std::string, odgm::Claim> claims_;
};

}  // namespace

int main() {
    try {
        // As in many programs, the objects of the client are destroyed after `main` has returned.
        static Driver driver;
        for (std::string line; std::getline(std::cin, line);)
            std::cout << driver.run(Json::parse(line)).dump() << std::endl;
    } catch (const std::exception& error) {
        std::cerr << error.what() << '\n';
        return 1;
    }
}
