/// The extension module `leveret._core`. Each subject has its own file.
#include "bindings.hpp"

namespace leveret::bindings {
namespace {
PyObject* g_structs = nullptr;  // never freed, because programs may send while the interpreter ends
}  // namespace

nb::object struct_class(const char* name) { return nb::getattr(g_structs, name); }

nb::object lossy_text(const std::string& utf8) {
  nb::object out = nb::steal(PyUnicode_DecodeUTF8(utf8.data(), static_cast<Py_ssize_t>(utf8.size()), "replace"));
  if (!out.is_valid()) throw nb::python_error();
  return out;
}

}  // namespace leveret::bindings

NB_MODULE(_core, m) {
  using namespace leveret::bindings;
  // An app exists as long as its module. When the interpreter ends, it may destroy objects in any order or not at all,
  // which is not a reason for a warning.
  nanobind::set_leak_warnings(false);
  m.doc() = "The native half of leveret: private, use the names of the package `leveret`.";
  g_structs = nb::module_::import_("leveret._structs").release().ptr();
  init_errors(m);
  init_signature(m);
  init_codec(m);
  init_sent_queue(m);
  init_client(m);
  init_jobs(m);
  init_handlers(m);
  init_worker(m);
  init_testing(m);
  init_pool_child(m);
  init_upkeep(m);
  init_postgresql(m);
  init_servers(m);
  init_host(m);
}
