"""TODO.

Pure modules: `buckets`, `claim`, `create`, `joint`, `layout`, `metadata`, `placement`, `preference`, `regions`, `ring`,
`transition`.
"""
