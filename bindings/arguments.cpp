#include "arguments.hpp"

#include <algorithm>
#include <leveret/base64.hpp>
#include <utility>

#include "codec/record_lines.hpp"
#include "handlers/plugin.hpp"

namespace leveret::bindings {

nb::object text(std::string_view utf8) {
  nb::object out = nb::steal(PyUnicode_DecodeUTF8(utf8.data(), static_cast<Py_ssize_t>(utf8.size()), "replace"));
  if (!out.is_valid()) throw nb::python_error();
  return out;
}

std::string utf8(nb::handle str) {
  const auto bytes = nb::steal<nb::bytes>(PyUnicode_AsEncodedString(str.ptr(), "utf-8", "replace"));
  if (!bytes.is_valid()) throw nb::python_error();
  return {bytes.c_str(), bytes.size()};
}

nb::object take_raised() {
  const nb::python_error error;
  return nb::borrow(error.value());
}

binder::binder(const python_handler& handler, const core::decoded_job& job, argument_list& out)
    : handler_(handler), job_(job), out_(out) {}

bool binder::bind() { return job_.has_whole() ? take_foreign() : take_positional() && take_named(job_.kwargs); }

bool binder::refuse(std::string why) {
  why_ = std::move(why);
  return false;
}

std::ptrdiff_t binder::required() const {
  const auto among = [](const std::vector<parameter_in>& all) {
    return std::count_if(all.begin(), all.end(), [](const parameter_in& each) { return each.required; });
  };
  return among(handler_.positional) + among(handler_.keyword_only);
}

bool binder::take_foreign() {
  if (required() > 1) {
    keywords_ = core::host_functions().size_of(job_.whole);
    return take_named(job_.whole);
  }
  const parameter_in* p = !handler_.positional.empty() ? &handler_.positional[0]
                          : handler_.var_positional    ? &*handler_.var_positional
                                                       : nullptr;
  if (p == nullptr)
    return refuse("args: a default task gets the whole JSON object, but this function has no parameter for it");
  PyObject* value = make(*p, core::decode_value(job_.whole));
  if (value == nullptr) {
    static_cast<void>(mismatched("the object"));
    if (core::member_of(core::to_json(job_.whole), p->name).empty()) return false;
    return refuse(why_ + "; the parameter \"" + p->name +
                  "\" gets the whole object: take a dict or a class, or require two or more parameters");
  }
  out_.push(value);
  positional_ = 1;
  return complete();
}

bool binder::take_positional() {
  std::array<leveret_argument, 8> few;  // NOLINT(*-member-init): filled as far as it is read
  std::vector<leveret_argument> many;
  const std::size_t given = core::decode_arguments(job_, few.data(), few.size(), &keywords_);
  if (given > few.size()) {
    many.resize(given);
    static_cast<void>(core::decode_arguments(job_, many.data(), given, &keywords_));
  }
  const leveret_argument* const all = many.empty() ? few.data() : many.data();
  const std::size_t known = handler_.positional.size();
  while (positional_ < given) {
    const leveret_argument& value = all[positional_];
    const parameter_in* p = nullptr;
    if (positional_ < known) {
      p = &handler_.positional[positional_];
    } else if (handler_.var_positional) {
      p = &*handler_.var_positional;
    } else {
      lacks_parameter_ = true;
      return refuse("args: expected at most " + std::to_string(known) + ", got " + std::to_string(given));
    }
    PyObject* made =
        job_.value_types ? make_typed(*p, value, "args", text(std::to_string(positional_))) : make(*p, value);
    if (made == nullptr) return mismatched("args[" + std::to_string(positional_) + "]");
    out_.push(made);
    ++positional_;
  }
  return true;
}

bool binder::take_named(leveret_value object) {
  if (keywords_ != 0) {
    const leveret_host& host = core::host_functions();
    leveret_iterator each;
    host.begin(object, &each);
    leveret_string key;
    leveret_value raw;
    std::vector<nb::object> names;
    names.reserve(keywords_);
    while (host.next(&each, &key, &raw) != 0) {
      const leveret_argument value = core::decode_value(raw);
      const std::string_view name(key.data, key.size);
      std::size_t position = 0;
      const parameter_in* p = find(name, position);
      if (p == nullptr && job_.has_whole()) continue;
      lacks_parameter_ = p == nullptr;
      if (p == nullptr) return refuse("kwargs." + std::string(name) + ": there is no such argument");
      if (position < positional_) {
        return refuse("kwargs." + std::string(name) + ": given in args[" + std::to_string(position) + "] already");
      }
      PyObject* made = job_.value_types ? make_typed(*p, value, "kwargs", text(name)) : make(*p, value);
      if (made == nullptr) return mismatched((job_.has_whole() ? "the object." : "kwargs.") + std::string(name));
      out_.push(made);
      names.push_back(p->name == name ? p->name_object : text(name));
    }
    names_ = nb::steal(PyTuple_New(static_cast<Py_ssize_t>(names.size())));
    if (!names_.is_valid()) throw nb::python_error();
    for (std::size_t i = 0; i < names.size(); ++i) {
      NB_TUPLE_SET_ITEM(names_.ptr(), static_cast<Py_ssize_t>(i), names[i].release().ptr());
    }
  }
  return complete();
}

bool binder::complete() {
  const auto missing = [this](const parameter_in& p, const std::string& place) {
    if (!job_.has_whole()) return refuse(place + ": missing, and it has no default");
    // With a default, the only required parameter would get the whole object.
    return refuse("the object." + p.name + ": missing; send this key, or " +
                  (required() > 2 ? "give the parameter a default" : "take one class in which it is optional"));
  };
  for (std::size_t i = positional_; i < handler_.positional.size(); ++i) {
    const parameter_in& p = handler_.positional[i];
    if (p.required && (i < handler_.positional_only || !named(p))) {
      if (job_.has_whole() && i < handler_.positional_only) {
        return refuse("the object." + p.name + ": a key cannot fill a positional-only parameter; remove the /");
      }
      return missing(p, "args[" + std::to_string(i) + "] (\"" + p.name + "\")");
    }
  }
  for (const parameter_in& p : handler_.keyword_only) {
    if (p.required && !named(p)) return missing(p, "kwargs." + p.name);
  }
  return true;
}

bool binder::named(const parameter_in& p) const {
  if (!names_.is_valid()) return false;
  for (Py_ssize_t i = 0; i < NB_TUPLE_GET_SIZE(names_.ptr()); ++i) {
    if (NB_TUPLE_GET_ITEM(names_.ptr(), i) == p.name_object.ptr()) return true;
  }
  return false;
}

const parameter_in* binder::find(std::string_view name, std::size_t& position) const {
  for (position = handler_.positional_only; position < handler_.positional.size(); ++position) {
    if (handler_.positional[position].name == name) return &handler_.positional[position];
  }
  position = SIZE_MAX;
  for (const parameter_in& p : handler_.keyword_only) {
    if (p.name == name) return &p;
  }
  return handler_.var_keyword ? &*handler_.var_keyword : nullptr;
}

PyObject* binder::make_typed(const parameter_in& p, const leveret_argument& value, const char* list,
                             const nb::object& place) {
  try {
    const nb::module_ typed = nb::module_::import_("leveret._types.type_tags");
    if (!types_.is_valid()) {
      // NOLINTNEXTLINE(bugprone-unchecked-optional-access): only called for a job that has types
      const std::string json = core::to_json(*job_.value_types);
      types_ = typed.attr("parse")(nb::bytes(json.data(), json.size()));
      names_class_ = json.find(R"(["class",)") != std::string::npos;
    }
    const nb::object type = types_.attr("get")(list, nb::dict()).attr("get")(place);
    if (type.is_none()) return make(p, value);
    const std::string json = core::to_json(value.value);
    const nb::bytes bytes(json.data(), json.size());
    return with_fields_checked(p, bytes, typed.attr("read")(bytes, type, p.decode).release().ptr(), names_class_);
  } catch (nb::python_error& wrong) {  // the text of another program is this job's own error
    wrong.restore();
    return nullptr;
  }
}

PyObject* binder::make(const parameter_in& p, const leveret_argument& value) {
  const std::uint8_t mask = p.mask;
  const bool any = (mask & taken::is_any) != 0;
  switch (value.kind) {
    case LEVERET_INTEGER:
      if (any || (mask & taken::is_int) != 0) return PyLong_FromLongLong(value.as.integer);
      if ((mask & taken::is_float) != 0) return PyFloat_FromDouble(static_cast<double>(value.as.integer));
      break;
    case LEVERET_UNSIGNED:
      if (any || (mask & taken::is_int) != 0) return PyLong_FromUnsignedLongLong(value.as.wide);
      if ((mask & taken::is_float) != 0) return PyFloat_FromDouble(static_cast<double>(value.as.wide));
      break;
    case LEVERET_DOUBLE:
      if (any || (mask & taken::is_float) != 0) return PyFloat_FromDouble(value.as.real);
      break;
    case LEVERET_STRING:
      if ((mask & taken::is_bytes) != 0) {
        const std::string_view digits(value.as.string.data, value.as.string.size);
        nb::bytes made(static_cast<const void*>(nullptr), detail::decoded_size(digits));
        if (detail::read_base64(digits, 0, made.size(), PyBytes_AsString(made.ptr()))) return made.release().ptr();
      }
      if (!any && (mask & taken::is_str) == 0) break;
      return PyUnicode_DecodeUTF8(value.as.string.data, static_cast<Py_ssize_t>(value.as.string.size), nullptr);
    case LEVERET_BOOLEAN:
      if (any || (mask & taken::is_bool) != 0) return PyBool_FromLong(value.as.truth);
      break;
    case LEVERET_NULL:
      if (any || (mask & taken::is_none) != 0) return Py_NewRef(Py_None);
      break;
    case LEVERET_ARRAY:
    case LEVERET_OBJECT:
      break;
  }
  const std::string json = core::to_json(value.value);
  const nb::object bytes = nb::steal(PyBytes_FromStringAndSize(json.data(), static_cast<Py_ssize_t>(json.size())));
  if (!bytes.is_valid()) return nullptr;
  if (!core::has_packed_array(json)) return with_fields_checked(p, bytes, call_one(p.decode, bytes));
  const nb::object read = nb::module_::import_("leveret._types.type_tags").attr("read_packed");
  return with_fields_checked(p, bytes, PyObject_CallFunctionObjArgs(read.ptr(), bytes.ptr(), p.decode.ptr(), nullptr));
}

PyObject* binder::with_fields_checked(const parameter_in& p, nb::handle json, PyObject* made, bool names_class) const {
  // The handler of another program's objects takes only the keys that it needs.
  if (made == nullptr || job_.has_whole() || (p.quick_check.is_none() && !names_class)) return made;
  const auto module = [] { return nb::module_::import_("leveret._types.dropped_fields"); };
  try {
    if (!p.quick_check.is_valid()) {
      p.quick_check = nb::none();  // it stays so if the annotation has no check
      p.quick_check = module().attr("quick_check")(p.decode);
    }
    if (!names_class && (p.quick_check.is_none() || nb::steal(call_one(p.quick_check, json)).is_valid())) return made;
    PyErr_Clear();
    module().attr("name_dropped")(text(handler_.name), p.name_object, json, nb::handle(made));
  } catch (const nb::python_error&) {  // NOLINT(bugprone-empty-catch): a class's own code may raise; the job still runs
  }
  return made;
}

bool binder::mismatched(const std::string& place) {
  const nb::object raised = take_raised();
  const nb::object said = handler_.mismatch(raised);
  return refuse(place + utf8(said[0]) + ": " + utf8(said[1]));
}

}  // namespace leveret::bindings
