"""Admission control: how much work a node takes on, from clients and in the background. Read `background` first.

Clients come first, and every kind of extra work has a bound.
"""
