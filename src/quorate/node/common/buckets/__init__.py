"""Directs requests to a bucket's current contents (its *epoch*), and detects writes that missed its deletion."""
