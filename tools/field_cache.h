/* Speeds up reads of struct fields and global names. mypyc_patches.py puts this before the generated code.
 *
 * mypyc looks up a field by name at every read, which takes 160 instructions. This remembers the field's offset until
 * the type changes, as Python's interpreter does for slots.
 */

#include <Python.h>
#include <structmember.h>
#include <CPy.h>

#ifndef Py_GIL_DISABLED
/* The last type and name that one place in the code has read. An offset of 0 means that the name is no slot. */
typedef struct { unsigned int version; Py_ssize_t offset; PyObject *name; } FieldCache;

static void find_field(PyTypeObject *type, PyObject *name, FieldCache *cache) {
    int is_plain = type->tp_getattro == PyObject_GenericGetAttr && PyUnicode_CheckExact(name);
    PyObject *found = is_plain ? _PyType_Lookup(type, name) : NULL;
    cache->offset = 0;
    cache->version = type->tp_version_tag;
    if (found && cache->version && Py_IS_TYPE(found, &PyMemberDescr_Type)) {
        PyMemberDef *member = ((PyMemberDescrObject *)found)->d_member;
        if (member->type == T_OBJECT_EX && !member->flags && PyType_IsSubtype(type, PyDescr_TYPE(found)))
            cache->offset = member->offset;
    }
    Py_XSETREF(cache->name, Py_NewRef(name));
}

static __attribute__((noinline)) PyObject *read_slowly(PyObject *object, PyObject *name, FieldCache *cache) {
    if (Py_TYPE(object)->tp_version_tag != cache->version || name != cache->name)
        find_field(Py_TYPE(object), name, cache);
    return PyObject_GetAttr(object, name);
}

static __attribute__((noinline)) PyObject *read_field(PyObject *object, PyObject *name, FieldCache *cache) {
    if (Py_TYPE(object)->tp_version_tag == cache->version && name == cache->name && cache->offset) {
        PyObject *value = *(PyObject **)((char *)object + cache->offset);
        if (value)
            return Py_NewRef(value);
    }
    return read_slowly(object, name, cache);
}

#undef CPyObject_GetAttr
#define CPyObject_GetAttr(object, name) ({ static FieldCache cache; read_field((object), (name), &cache); })

/* A module's global, such as a struct's class. `place` is where its dictionary last had the name, or -1 if nowhere. */
static __attribute__((noinline)) PyObject *read_global(PyObject *globals, PyObject *name, Py_ssize_t *place) {
    PyObject *key, *value;
    Py_ssize_t next = *place;
    while (*place >= 0 && PyDict_Next(globals, &next, &key, &value)) {
        if (key == name)
            return Py_NewRef(value);
        *place = next;
    }
    *place = -1;
    return CPyDict_GetItem(globals, name);
}

#define READ_GLOBAL(globals, name) ({ static Py_ssize_t place; read_global((globals), (name), &place); })
#else
#define READ_GLOBAL CPyDict_GetItem
#endif
