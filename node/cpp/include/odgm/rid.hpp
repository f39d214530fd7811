// Request ids, and the ids of their refusals.
#pragma once

#include <array>
#include <random>

#include "decode.hpp"

namespace odgm::detail {

inline std::string big_endian(std::uint32_t word) {
    return {static_cast<char>(word >> 24U), static_cast<char>(word >> 16U), static_cast<char>(word >> 8U),
            static_cast<char>(word)};
}

/// Unlike zenoh's generator, this one has no destructor, so it still works while globals are destroyed.
inline std::uint32_t random_number() {
    thread_local auto generator = [] {
        std::random_device device;
        std::seed_seq seed{device(), device(), device(), device()};
        return std::mt19937(seed);
    }();
    return static_cast<std::uint32_t>(generator());
}

inline std::string random_rid() {
    std::string bytes;
    while (bytes.size() < 16) bytes += big_endian(random_number());
    return hex(bytes);
}

/// SHA-1 (FIPS 180-4) of a short message. It protects nothing, so it does not justify a cryptographic library.
inline std::string sha1(std::string data) {
    const auto rotate = [](std::uint32_t word, unsigned bits) { return word << bits | word >> (32 - bits); };
    const auto length = big_endian(0) + big_endian(static_cast<std::uint32_t>(data.size() * 8));
    data += '\x80';
    while (data.size() % 64 != 56) data += '\0';
    data += length;
    std::array<std::uint32_t, 5> hash{0x67452301, 0xefcdab89, 0x98badcfe, 0x10325476, 0xc3d2e1f0};
    for (std::size_t block = 0; block < data.size(); block += 64) {
        std::array<std::uint32_t, 80> w{};
        for (std::size_t i = 0; i < 64; ++i) w[i / 4] = w[i / 4] << 8U | static_cast<unsigned char>(data[block + i]);
        for (std::size_t i = 16; i < 80; ++i) w[i] = rotate(w[i - 3] ^ w[i - 8] ^ w[i - 14] ^ w[i - 16], 1);
        auto state = hash;
        for (std::size_t i = 0; i < 80; ++i) {
            const auto [a, b, c, d, e] = state;
            const auto mixed = i < 20   ? ((b & c) | (~b & d)) + 0x5a827999
                               : i < 40 ? (b ^ c ^ d) + 0x6ed9eba1
                               : i < 60 ? ((b & c) | (b & d) | (c & d)) + 0x8f1bbcdc
                                        : (b ^ c ^ d) + 0xca62c1d6;
            state = {rotate(a, 5) + mixed + e + w[i], a, rotate(b, 30), c, d};
        }
        for (std::size_t i = 0; i < hash.size(); ++i) hash[i] += state[i];
    }
    std::string digest;
    for (const auto word : hash) digest += big_endian(word);
    return digest;
}

/// Returns the version 5 UUID of a request id in the OID namespace.
inline std::string refusal_id(const std::string& rid) {
    const std::string oid("\x6b\xa7\xb8\x12\x9d\xad\x11\xd1\x80\xb4\x00\xc0\x4f\xd4\x30\xc8", 16);
    auto uuid = sha1(oid + rid).substr(0, 16);
    uuid[6] = static_cast<char>((uuid[6] & 0x0f) | 0x50);
    uuid[8] = static_cast<char>((uuid[8] & 0x3f) | 0x80);
    return hex(uuid);
}

/// Returns whether a refusal can belong to a request. After a lost connection, zenoh can deliver another one.
inline bool answers(const Refusal& refusal, const std::string& rid) {
    const auto id = field<std::string>(refusal.details, "id");
    if (id.empty() || refusal.code == "INTERNAL") return true;
    constexpr std::size_t version_digit = 12;
    return rid.empty() ? id.size() == 32 && id[version_digit] != '5' : id == refusal_id(rid);
}

}  // namespace odgm::detail
