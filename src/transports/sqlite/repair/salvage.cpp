#include "transports/sqlite/repair/salvage.hpp"

#include <algorithm>
#include <leveret/error.hpp>
#include <optional>
#include <utility>

namespace leveret::core::sqlite {

namespace {

constexpr std::uint64_t kReportEvery = 256;  // pages

/// The columns of each table: i(nteger), t(ext), b(lob). No two tables have the same columns.
struct shape {
  table of;
  const char* name;
  const char* columns;
  bool rowid;
  bool of_gates = false;  // a file has these tables only if gates were used
};
constexpr shape kShapes[] = {
    {table::state, "state", "iii", true},
    {table::queue, "queue", "itiiiii", true},
    {table::ready, "ready", "iiiiii", false},
    {table::delayed, "delayed", "iiiii", false},
    {table::leased, "leased", "iiiiiiii", false},
    {table::body, "body", "iittiiibb", true},
    {table::result, "result", "ittiiib", true},
    {table::dead, "dead", "iitt", true},
    {table::cancelled, "cancelled", "itii", true},
    {table::once, "once", "itti", true},
    {table::fact, "fact", "itbi", true},
    {table::gate, "gate", "itttiiiiiiii", true, true},
    {table::entry, "entry", "iibiib", true, true},
    {table::permit, "permit", "iiiittt", true, true},
    {table::parked, "parked", "iiitibibbt", true, true},
    {table::body_ids, "sqlite_autoindex_body_1", "tii", false},
    {table::queue_names, "sqlite_autoindex_queue_1", "ti", false},
};

/// Where tables and indexes begin if the schema cannot be read: pages are assigned in the order of creation. A copy
/// made with VACUUM has the indexes last. 0: unknown, because a file that was upgraded from an older schema used any
/// free page.
struct root {
  const char* name;
  page_number made;
  page_number copied;
  page_number copied_4;  // of schema 4
  page_number copied_3;  // up to schema 3
};
constexpr root kRoots[] = {
    {"state", 2, 2, 2, 2},
    {"queue", 3, 3, 3, 3},
    {"sqlite_autoindex_queue_1", 4, 4, 4, 4},
    {"ready", 5, 5, 5, 5},
    {"delayed", 6, 6, 6, 6},
    {"leased", 7, 7, 7, 7},
    {"body", 8, 8, 8, 8},
    {"sqlite_autoindex_body_1", 9, 9, 9, 9},
    {"result", 10, 10, 10, 10},
    {"result_by_reply", 11, 22, 19, 17},
    {"result_by_id", 12, 23, 20, 18},
    {"dead", 13, 11, 11, 11},
    {"dead_by_queue", 14, 24, 21, 19},
    {"owner", 15, 12, 12, 12},
    {"consumer", 16, 13, 13, 13},
    {"cancelled", 17, 14, 14, 14},
    {"sqlite_autoindex_cancelled_1", 18, 15, 15, 15},
    {"report", 19, 16, 16, 16},
    {"once", 0, 17, 17, 0},
    {"sqlite_autoindex_once_1", 0, 18, 18, 0},
    {"once_by_expires", 0, 25, 22, 0},
    {"fact", 0, 19, 0, 0},
    {"sqlite_autoindex_fact_1", 0, 20, 0, 0},
    {"leader", 0, 21, 0, 0},
    {"fact_removed", 0, 26, 0, 0},
    {"dead_by_id", 0, 0, 0, 0},
    {"delayed_batches", 0, 0, 0, 0},
    {"result_by_expires", 0, 0, 0, 0},
};
constexpr const char* kGateNames[] = {"gate",
                                      "sqlite_autoindex_gate_1",
                                      "gate_by_job",
                                      "gate_by_expires",
                                      "entry",
                                      "sqlite_autoindex_entry_1",
                                      "permit",
                                      "permit_held",
                                      "permit_resting",
                                      "parked",
                                      "parked_by_queue",
                                      "parked_by_job",
                                      "parked_by_gate",
                                      "parked_by_due",
                                      "parked_ahead",
                                      "parked_by_priority",
                                      "parked_count",
                                      "staged",
                                      "sqlite_autoindex_staged_1",
                                      "staged_by_expires"};
/// From here on a copy has indexes, but first the tables of gates if it has any.
constexpr page_number kGatesInCopy = 22;
// The roots of three tables in a copy. A file that is not a copy, or lacks the table, has an index there.
constexpr page_number kDeadInCopy = 11;
constexpr page_number kOnceInCopy = 17;  // since schema 4
constexpr page_number kFactInCopy = 19;  // since schema 5

bool is_table_page(page_file& pages, page_number n) {
  const auto kind = pages.kind_of(n);
  return kind == page_file::tree::leaf_table || kind == page_file::tree::interior_table;
}

/// Where `r` begins in this file, judged by the tables that it has in the places of a copy. 0: unknown.
page_number guess_root(page_file& pages, const root& r) {
  if (!is_table_page(pages, kDeadInCopy)) return r.made;
  if (!is_table_page(pages, kOnceInCopy)) return r.copied_3;
  if (!is_table_page(pages, kFactInCopy)) return r.copied_4;
  return r.copied;
}

const shape* shape_of(table t) {
  for (const shape& s : kShapes) {
    if (s.of == t) return &s;
  }
  return nullptr;
}

bool is_ours(const std::string& name) {
  return std::any_of(std::begin(kRoots), std::end(kRoots), [&](const root& r) { return name == r.name; });
}

[[noreturn]] void refuse() {
  throw storage_failed("cannot recover this file: nothing of Leveret's can be read in it; no new file was made");
}

char letter(column::kind k) {
  switch (k) {
    case column::kind::integer:
      return 'i';
    case column::kind::text:
      return 't';
    case column::kind::blob:
      return 'b';
    case column::kind::null:
      return '0';
  }
  return '0';
}

/// The number of columns in a CREATE TABLE.
std::size_t count_columns(std::string_view sql) {
  std::size_t count = 1;
  int depth = 0;
  for (; !sql.empty(); sql.remove_prefix(1)) {
    if (sql.front() == '(') ++depth;
    if (sql.front() == ')') --depth;
    if (sql.front() != ',' || depth != 1) continue;
    const std::string_view next = sql.substr(std::min(sql.find_first_not_of(", \n"), sql.size()));
    if (next.rfind("PRIMARY KEY", 0) != 0 && next.rfind("UNIQUE", 0) != 0) ++count;
  }
  return count;
}

/// `declared`: the table's columns in this file, to which a later release may have added.
bool fits(const shape& s, const row& r, std::size_t declared) {
  const std::string_view columns = s.columns;
  // Rows that were written before `terminate` was added do not have this column.
  const std::size_t least = columns.size() - (s.of == table::cancelled ? 1 : 0);
  if (r.size() < least || r.size() > std::max(columns.size(), declared)) return false;
  for (std::size_t i = 0; i < std::min(r.size(), columns.size()); ++i) {
    if (letter(r[i].what) != columns[i]) return false;
  }
  return true;
}

}  // namespace

void salvage::hole(table t, const std::string& what) {
  ++holes_[t];
  if (damage_.size() < kMaxSentences) damage_.push_back(what);
}

void salvage::run(const progress_report& progress) {
  progress_ = &progress;
  if (pages_.log().header_damaged) damage_.emplace_back("the head of the write-ahead log is damaged");
  if (pages_.log().behind > 0) {
    damage_.push_back("the write-ahead log is damaged, with " + std::to_string(pages_.log().behind) +
                      " pages behind the place (a power cut leaves that too, of what was not accepted yet)");
  }
  walk_schema();
  walk_free();
  take_orphans(progress);
  // These pages cannot be reached from a table. They add only what is otherwise missing.
  for (page_number i = 1; i <= pages_.behind(); ++i) {
    if (pages_.kind_of(pages_.count() + i)) take_cells(table::other, {}, pages_.count() + i, false);
  }
  if (!found_) refuse();
}

void salvage::walk_schema() {
  // The schema's own tree is short, so the roots are found by hand.
  std::vector<page_number> todo{1};
  std::map<std::string, page_number> roots;
  bool all_read = true;
  for (std::size_t i = 0; i < todo.size() && i < 1000; ++i) {
    const page_number n = todo[i];
    if (n == 0 || n > pages_.count() || seen_[n] == use::reached) continue;
    seen_[n] = use::reached;
    for (const page_number child : pages_.children(n)) todo.push_back(child);
    all_read = all_read && pages_.kind_of(n).has_value();
    if (pages_.kind_of(n) != page_file::tree::leaf_table) continue;
    for (std::uint16_t cell = 0; cell < pages_.cells(n); ++cell) {
      const auto r = pages_.read({n, cell});
      if (r && r->size() >= 5 && (*r)[4].what == column::kind::integer) {
        roots[(*r)[2].bytes] = static_cast<page_number>((*r)[4].number);
        columns_[(*r)[2].bytes] = count_columns(r->back().bytes);
      } else {
        all_read = false;
      }
    }
  }
  found_ = std::any_of(roots.begin(), roots.end(), [](const auto& r) { return is_ours(r.first); });
  if (!roots.empty() && !found_) refuse();
  const auto is_of_gates = [](const auto& r) {
    return std::find(std::begin(kGateNames), std::end(kGateNames), r.first) != std::end(kGateNames);
  };
  const bool has_gates = std::any_of(roots.begin(), roots.end(), is_of_gates);
  if (roots.empty()) {
    all_read = false;
    ++unreadable_;
    damage_.emplace_back("page 1, which says where the tables are, cannot be read");
    for (const root& r : kRoots) {
      const page_number page = guess_root(pages_, r);
      const bool is_gate_table = page >= kGatesInCopy && is_table_page(pages_, page);
      if (page != 0 && !is_gate_table) roots[r.name] = page;
    }
  }
  for (const shape& s : kShapes) {
    if (const auto found = roots.find(s.name); found != roots.end()) {
      walk(s.of, s.name, found->second);
    } else if (!s.of_gates || has_gates) {
      hole(s.of, std::string("where the table ") + s.name + " begins cannot be read");
    } else if (!all_read) {
      ++holes_[s.of];
    }
  }
  // Other tables are not needed, but their pages must not look like orphans. An unknown name may be a damaged name of
  // Leveret's own tables.
  for (const auto& each : roots) {
    const auto same = [&each](const shape& s) { return each.first == s.name; };
    if (std::any_of(std::begin(kShapes), std::end(kShapes), same)) continue;
    if (is_ours(each.first) || is_of_gates(each)) walk(table::other, each.first, each.second);
  }
}

void salvage::walk(table t, const std::string& name, page_number root) {
  std::vector<page_number> todo{root};
  const shape* wanted = shape_of(t);
  const bool rowid = wanted != nullptr && wanted->rowid;
  while (!todo.empty()) {
    const page_number n = todo.back();
    todo.pop_back();
    if (++done_ % kReportEvery == 0 && *progress_)
      (*progress_)(std::min<std::uint64_t>(done_, pages_.count()), pages_.count());
    const auto kind = n == 0 || n > pages_.count() || seen_[n] == use::reached ? std::nullopt : pages_.kind_of(n);
    const bool of_table = kind == page_file::tree::leaf_table || kind == page_file::tree::interior_table;
    if (!kind || (t != table::other && of_table != rowid)) {
      ++unreadable_;
      hole(t, "page " + std::to_string(n) + " of " + name + " cannot be read");
      continue;
    }
    seen_[n] = use::reached;
    // In order, for tables that have no order of their own.
    const std::vector<page_number> below = pages_.children(n);
    todo.insert(todo.end(), below.rbegin(), below.rend());
    if (*kind != page_file::tree::interior_table) take_cells(t, name, n, true);
  }
}

void salvage::walk_free() {
  bool whole = false;
  for (const page_number n : pages_.free_pages(whole)) {
    if (n > 0 && n <= pages_.count() && seen_[n] == use::unknown) seen_[n] = use::free;
  }
  if (!whole && damage_.size() < kMaxSentences) damage_.emplace_back("the list of free pages is damaged");
}

void salvage::take_orphans(const progress_report& progress) {
  if (holes_.empty()) return;
  for (page_number n = 1; n <= pages_.count(); ++n) {
    if (n % kReportEvery == 0 && progress) progress(n, pages_.count());
    if (seen_[n] != use::unknown) continue;
    const auto kind = pages_.kind_of(n);
    if (!kind || *kind == page_file::tree::interior_table) continue;
    take_cells(table::other, {}, n, false);
  }
}

void salvage::take_cells(table t, const std::string& name, page_number n, bool reached) {
  const std::uint16_t count = pages_.cells(n);
  const auto mark = [this](page_number overflow) { seen_[overflow] = use::reached; };
  const bool of_table = pages_.kind_of(n) == page_file::tree::leaf_table;
  for (std::uint16_t cell = 0; cell < count; ++cell) {
    // For tables that are not needed, reads only which pages they use.
    const auto r = reached ? pages_.read({n, cell}, mark) : pages_.read({n, cell});
    if (reached && t == table::other) continue;
    if (reached) {
      if (r && fits(*shape_of(t), *r, columns_[name])) {
        take(t, *r, {n, cell}, true);
      } else {
        if (t != table::body_ids && t != table::queue_names && t != table::body) ++lost_rows_;
        hole(t, "row " + std::to_string(cell) + " on page " + std::to_string(n) + " of " + name + " cannot be read");
      }
      continue;
    }
    if (!r) continue;
    for (const shape& s : kShapes) {
      // Other indexes have rows like those of the queue names.
      if (s.of == table::queue_names || s.rowid != of_table) continue;
      if (fits(s, *r, columns_[s.name])) take(s.of, *r, {n, cell}, false);
    }
  }
}

void salvage::take(table t, const row& r, row_place at, bool reached) {
  found_ = true;
  const auto number = [&](std::size_t i) { return r[i].number; };
  switch (t) {
    case table::state:
      if (reached) highest_ = std::max(highest_, number(1));
      return;
    case table::queue:
      queues_.emplace(number(0), r[1].bytes);
      return;
    case table::queue_names:
      queues_.emplace(number(1), r[0].bytes);
      return;
    case table::ready:
      places_.emplace(number(2), placed{number(0), number(1), number(5), placed::kind::ready, reached});
      return;
    case table::delayed:
      places_.emplace(number(1), placed{number(2), number(0), 0, placed::kind::delayed, reached});
      return;
    case table::leased:
      places_.emplace(number(1), placed{number(3), number(4), number(7), placed::kind::leased, reached});
      return;
    case table::body_ids:
      ids_.emplace(number(2), r[0].bytes);
      return;
    case table::body:
    case table::result:
    case table::dead:
    case table::cancelled:
    case table::once:
    case table::fact:
    case table::gate:
    case table::entry:
    case table::permit:
    case table::parked:
      rows_[t].emplace(number(0), kept_row{at, reached});
      highest_ = std::max(highest_, number(0));
      return;
    case table::other:
      return;
  }
}

}  // namespace leveret::core::sqlite
