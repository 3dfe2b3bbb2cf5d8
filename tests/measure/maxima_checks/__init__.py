"""The entries of maxima.py, one for each limit, and the clusters that they run on."""
