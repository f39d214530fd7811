// Merges the pages of all partitions by key. No key is returned twice, also across a repartition.
#pragma once

#include <deque>
#include <map>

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
    /// Lists in descending order.
    bool reverse = false;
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
    if (options.reverse) parameters["reverse"] = "1";
    return parameters;
}

class Listing {
public:
    using Visit = std::function<void(Item)>;

    Listing(Client client, std::string pattern, const ListOptions& options)
        : client_(std::move(client)),
          pattern_(std::move(pattern)),
          parameters_(list_parameters(options)),
          left_(options.limit),
          is_reversed_(options.reverse) {
        check_pattern(pattern_);
        parameters_["timeout"] = millis(client_.timeout());
    }

    void run(const Visit& visit) {
        while (true) {
            try {
                return merge(client_.fetch_layout(), visit);
            } catch (const Repartitioned&) {
                continue;
            }
        }
    }

private:
    /// The size of the pages of all partitions together.
    static constexpr std::size_t held_bytes = std::size_t{16} << 20U;
    static constexpr std::uint32_t page_bytes_formats = 8;

    /// The rest of a partition's page, and the request for its next one.
    struct Run {
        std::uint32_t partition;
        std::optional<Request> next;
        std::deque<Item> items{};
    };

    void merge(const Layout& layout, const Visit& visit) {
        const auto owners = layout.owners(pattern_);
        Request first{parameters_};
        layout.declare_in(first.parameters);
        if (layout.formats >= pack_formats) first.parameters["pack"] = "all";
        if (owners.size() > 1 && layout.formats >= page_bytes_formats) {
            first.parameters["bytes"] = std::to_string(held_bytes / owners.size());
        } else {
            const auto size = decimal<std::size_t>(first.parameters["limit"]);
            first.parameters["limit"] = std::to_string(std::min(size, 16 + 2 * size / owners.size()));
        }
        std::multimap<std::string, Run> runs;
        const auto keep = [&](Run run) {
            while (left_ > 0 && run.items.empty() && run.next) fetch(layout, run);
            if (run.items.empty()) return;
            auto rank = key_order(run.items.front().key);
            runs.emplace(std::move(rank), std::move(run));
        };
        for (const auto partition : owners) keep({partition, first});
        while (left_ > 0 && !runs.empty()) {
            auto head = runs.extract(is_reversed_ ? std::prev(runs.end()) : runs.begin());
            if (last_.empty() || (is_reversed_ ? head.key() < last_ : last_ < head.key())) {
                last_ = head.key();
                --left_;
                visit(std::move(head.mapped().items.front()));
            }
            head.mapped().items.pop_front();
            keep(std::move(head.mapped()));
        }
    }

    void fetch(const Layout& layout, Run& run) const {
        const auto locate = [&] {
            if (client_.layout() != layout) throw Repartitioned();
            return client_.key("", run.partition, pattern_);
        };
        // A page may take the whole timeout. Only an attempt that ends without a result is worth repeating.
        auto page = client_.ask(locate, *run.next, client_.timeout(), client_.timeout());
        if (page.end.partitions != layout.partitions) throw Repartitioned();
        for (auto& sample : page.samples) run.items.push_back(decode_item(std::move(sample), client_.prefix("")));
        run.next->parameters["cursor"] = page.end.next;
        if (page.end.next.empty()) run.next.reset();
    }

    Client client_;
    std::string pattern_;
    Parameters parameters_;
    std::size_t left_;
    bool is_reversed_;
    /// The rank of the last key that was visited.
    std::string last_;
};

}  // namespace detail
}  // namespace odgm
