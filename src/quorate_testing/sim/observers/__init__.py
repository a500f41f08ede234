"""Observers watch every disk and ring during a run, and record what the checks need."""
