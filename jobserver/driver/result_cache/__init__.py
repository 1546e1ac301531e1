"""Answers of SQL on unchanged named data: which may be kept, and how they are given again."""
