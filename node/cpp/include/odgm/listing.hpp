// Lists all partitions in turn, page by page. No key is returned twice, also across a repartition.
#pragma once

#include "client.hpp"

namespace odgm {

/// A condition on a JSON field, such as `{"/battery", "<", 20}`.
struct Filter {
    Filter(std::string field, std::string comparison, Json operand)
        : pointer(std::move(field)), op(std::move(comparison)), value(std::move(operand)) {}

    std::string pointer;
    /// `==`, `!=`, `<`, `<=`, `>` or `>=`, or their names `eq`, `ne`, `lt`, `le`, `gt` and `ge`.
    std::string op;
    Json value;
};

struct ListOptions {
    /// All of these must hold. The nodes use an index if one fits.
    std::vector<Filter> where{};
    /// Selects the ids from `start` up to but excluding `stop` or, if the pattern names one object, its entries.
    std::optional<std::string> start{}, stop{};
    std::size_t limit = std::numeric_limits<std::size_t>::max();
    /// 1 to 1000 keys. Lower it for large values.
    std::size_t page_size = 1000;
    /// Leaves the values empty.
    bool keys_only = false;
};

namespace detail {

inline std::string operator_name(const std::string& op) {
    const Parameters names{{"==", "eq"}, {"=", "eq"}, {"!=", "ne"}, {"<", "lt"},
                           {"<=", "le"}, {">", "gt"}, {">=", "ge"}};
    return names.count(op) != 0 ? names.at(op) : op;
}

inline Parameters list_parameters(const ListOptions& options) {
    if (options.page_size < 1 || options.page_size > 1000) invalid("page_size must be 1 to 1000");
    Parameters parameters{{"end", "1"}, {"limit", std::to_string(std::min(options.page_size, options.limit))}};
    Json filters;
    for (const auto& filter : options.where)
        filters.push_back({filter.pointer, operator_name(filter.op), filter.value});
    if (!filters.empty()) parameters["where"] = Value(filters).bytes;
    if (options.start) parameters["start"] = *options.start;
    if (options.stop) parameters["stop"] = *options.stop;
    if (options.keys_only) parameters["keys"] = "1";
    return parameters;
}

class Listing {
public:
    using Visit = std::function<void(Item)>;

    Listing(Client client, std::string pattern, const ListOptions& options)
        : client_(std::move(client)),
          pattern_(std::move(pattern)),
          parameters_(list_parameters(options)),
          left_(options.limit) {
        check_pattern(pattern_);
        parameters_["timeout"] = millis(client_.timeout());
    }

    void run(const Visit& visit) {
        while (true) {
            Progress progress{client_.fetch_layout(), 0, ""};
            try {
                for (const auto partition : progress.layout.owners(pattern_)) {
                    progress.partition = partition;
                    progress.key.clear();
                    list_partition(progress, visit);
                }
                return;
            } catch (const Repartitioned&) {
                earlier_.push_back(progress);
            }
        }
    }

private:
    /// How far the list has come in one layout.
    struct Progress {
        Layout layout;
        std::uint32_t partition;
        std::string key;

        bool covers(const std::string& other) const {
            const auto owner = layout.owner(other);
            return owner < partition || (owner == partition && key_order(other) <= key_order(key));
        }
    };

    void list_partition(Progress& progress, const Visit& visit) {
        Request request{parameters_};
        progress.layout.declare_in(request.parameters);
        const auto locate = [&] {
            if (client_.layout() != progress.layout) throw Repartitioned();
            return client_.key("", progress.partition, pattern_);
        };
        while (left_ > 0) {
            // A page may take the whole timeout. Only an attempt that ends without a result is worth repeating.
            auto page = client_.ask(locate, request, client_.timeout(), client_.timeout());
            if (page.end.partitions != progress.layout.partitions) throw Repartitioned();
            for (auto& sample : page.samples) {
                auto item = decode_item(std::move(sample), client_.prefix(""));
                progress.key = item.key;
                const auto covers = [&](const Progress& earlier) { return earlier.covers(progress.key); };
                if (std::any_of(earlier_.begin(), earlier_.end(), covers)) continue;
                visit(std::move(item));
                if (--left_ == 0) return;
            }
            if (page.end.next.empty()) return;
            request.parameters["cursor"] = page.end.next;
        }
    }

    Client client_;
    std::string pattern_;
    Parameters parameters_;
    std::size_t left_;
    std::vector<Progress> earlier_;
};

}  // namespace detail
}  // namespace odgm
