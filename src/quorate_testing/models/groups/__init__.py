"""A model of replica groups, a design for `conflicts=none` buckets in which many keys share one consensus register.

`protocol` is the specification: read it first. `search` runs it under random faults, `checks` judges each
run, and `bugs` removes one rule at a time to show that the rule is needed and that the search notices.

The model leaves out transactions across groups, forced rings, pages, caches and the removal of tombstones.
"""
