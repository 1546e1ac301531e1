"""What Apache Livy's sessions, statements and batches are here: records of clients' sessions, contexts and jobs."""
