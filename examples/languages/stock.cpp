/* The stock example in C++. It reads a script from stdin and prints the transcript. */
#include <oarlock.hpp>
#include <oarlock/testing.hpp>

#include <iostream>
#include <map>
#include <sstream>

/* Counts items by name. A command is a name and a number to add. A name contains no newline, because the snapshot has
 * one item a line. */
class Stock : public oarlock::StateMachine {
  public:
    std::string apply(const oarlock::Entry &entry) override { return add(std::string(entry.command)); }

    std::string query(oarlock::Bytes name) override {
        if (name.empty()) return text(' ');
        const auto found = things.find(std::string(name));
        if (found == things.end()) throw std::out_of_range("no such item: " + std::string(name));
        return std::to_string(found->second);
    }

    oarlock::Snapshot snapshot() override {
        return [copy = text('\n')](oarlock::Writer &to) { to.write(copy); };
    }

    void restore(oarlock::Reader &from) override {
        const std::string all = from.rest();
        if (all.empty() || all.back() != '.') throw std::runtime_error("the snapshot is truncated");
        std::istringstream lines(all.substr(0, all.size() - 1));
        things.clear();
        for (std::string name, number; std::getline(lines, name, ' ') && std::getline(lines, number);) things[name] = std::stol(number);
    }

  private:
    std::string add(const std::string &command) {
        const std::size_t space = command.find(' ');
        if (space == 0 || space == std::string::npos || command.find('\n') < space) return "invalid";
        const std::string number = command.substr(space + 1);
        const std::size_t digits = number.size() - (number[0] == '-' ? 1 : 0);
        if (digits < 1 || digits > 9 || number.find_first_not_of("0123456789", number.size() - digits) != std::string::npos) return "invalid";
        return std::to_string(things[command.substr(0, space)] += std::stol(number));
    }

    /* Returns the stock sorted by name, so that all servers write the same snapshot. */
    std::string text(char end) const {
        std::string all;
        for (const auto &[name, n] : things) all += name + " " + std::to_string(n) + end;
        return all + ".";
    }

    std::map<std::string, long> things;
};

/* Executes one line of a script. */
static std::string run_line(oarlock::testing::Cluster &cluster, oarlock::Client &client, const std::string &line) {
    const std::string what = line.substr(0, line.find(' ')), rest = line.substr(std::min(line.size(), what.size() + 1));
    if (what == "add") return client.propose(rest);
    if (what == "show") try {
            return client.query(rest);
        } catch (const oarlock::Error &e) {
            if (e.status == OAR_ERR_QUERY) return "refused";
            throw;
        }
    if (what == "start") {
        cluster.start();
    } else if (what == "heal") {
        cluster.heal();
    } else if (what == "settle") {
        cluster.settle();
    } else if (what == "crash") {
        cluster.crash(rest == "all" ? 0 : cluster.leader());
    } else if (what == "stop") {
        cluster.stop(cluster.leader());
    } else if (what == "split") {
        cluster.split({cluster.leader()});
    } else if (what == "snapshot") {
        for (std::uint64_t id = 1; id <= 3; id++) cluster.snapshot(id);
    } else {
        return "unknown";
    }
    return "done";
}

int main() try {
    oarlock::testing::Cluster cluster([] { return std::make_unique<Stock>(); }, 3, {"stock"});
    oarlock::Client client = cluster.client();
    for (std::string line; std::getline(std::cin, line);)
        if (!line.empty() && line[0] != '#') std::cout << line << ": " << run_line(cluster, client, line) << "\n";
} catch (const std::exception &e) {
    std::cerr << e.what() << "\n";
    return 1;
}
