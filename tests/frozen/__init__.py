"""What releases leave to later ones: samples of what they stored, and the statements that they run beside them.

A sample is a file `<release>.tar.xz`: all files of a small cluster that `jobserver up` ran. Tests open copies of each with the
code of today: `tests/unit/project/test_frozen_samples.py` and `tests/integration/checkpoints/test_frozen_cluster.py`.

| Commit or tag | Version | Manifest | Schema | Other samples of formats that it introduced                                      |
|---------------|---------|----------|--------|----------------------------------------------------------------------------------|
| 190e955       | 0.1.0   | 3        | 0003   | `questions_190e955.txt`                                                          |
| b4d756d       | 0.1.0   | 3        | 0004   | `token_1`, `scorecard_1.json`, `cells_1.tar.xz`, `cells_1_plan.xz`               |
| 171e5a0       | 0.2.0   | 3        | 0007   | `jvm_objects_1_*`, `source_origin_1.json`, and the newer forms of saved sessions |
| 69033abb      | 0.3.0   | 3, 4     | 0008   | `appends_1.tar.xz`, `context_settings_2.json`, `driver_frames_69033abb.jsonl`    |
| deea1f68      | 0.4.0   | 3 to 5   | 0010   | `manifest_views_1.json`, `views_1.tar.xz`, `backup_1.tar.xz`, `upkeep_1.json`    |

`interface.txt` lists the routes, commands, settings and Python signatures of all releases. `interface.py` extends it.

After a change to the manifest format, or a schema change that older servers cannot use, run
`python -m tests.frozen.sample <release>` and add the release to `SAMPLES`. Regenerate that sample if the format changes again
before the release. Never change the other samples.

Tokens and scorecards are single files of the checkpoint store. Each of their formats has one here: `token_1`, `scorecard_1.json`.
`token_2` is a token of a company login, with its user's groups.
`token_3` also has the ID of its user's LDAP entry. `job_spec_inherited_1.json` is a job's spec with inherited values.
`job_spec_returned_attempts_1.json` is one with attempts that do not count, and `job_spec_stream_1.json` that of a streaming job.
What a Livy session saves is in `cells_1.tar.xz`, and the plan of a DataFrame in `cells_1_plan.xz`.
`cells_2.tar.xz` is that session in a context that was copied from another one.
Plans over Delta and Iceberg tables are in `cells_delta_plan.xz` and `cells_iceberg_plan.xz` (`make lake`).
The states of JDBC connections are in `jdbc_states.json`, and the origin of a source with its settings in `source_origin_1.json`.
The settings in which a session saves its search path are in `search_path_1.json`.
The origin of a DataFrame whose job chose the default storage level is in `level_origin_1.json`.
An origin with the time from which its version answers for time travel is in `dated_origin_1.json`.
A JDBC result that was truncated at the size limit is in `jdbc_truncated_result.json`.
A Spark Connect step with captured changes is in `connect_step_changes_1.json`.
A checkpoint of manifest format 4, with segments, a stream batch and a retention period, is in `appends_1.tar.xz`.
A target with one backup is in `backup_1.tar.xz`, beside the files that backups and restores leave in a checkpoint store.
The backup of a cluster with isolation domains is in `backup_2.tar.xz`.
A manifest with the checksums of segments is in `manifest_checksums_1.json`, and a damage report in `damage_report_1.json`.
The checksums of a catalog table are in `table_checksums_1.json`, and the record of a commit to one in `table_commit_1.json`.
The logs of a stream, with and without checksums, are in `stream_logs_1.json`.
The checksum of an uploaded data file is in `data_checksum_1`.
A value with a function that Python 3.11 has compiled is in `value_function_python_3_11`.
One that names its Python version is in `value_function_python_3_14`.
A manifest of format 5, with a materialized view and its source, is in `manifest_views_1.json`.
A checkpoint with the aggregation states of materialized views is in `views_1.tar.xz`.
A manifest of format 6, with a renamed table, its history and a materialized view, is in `manifest_tables_1.json`.
One with a view that keeps the contribution of expired rows is in `manifest_view_history_1.json`.
The description of a table with an identity, NOT NULL constraints and partition columns is in `table_description_2.json`.
One with CHECK constraints is in `table_description_3.json`.
A manifest of format 7 with the versions of applications is in `manifest_transactions_1.json`.
One with the version since which a lineage has not branched is in `manifest_linear_1.json`.
The offset of a stream that reads that table is in `table_offset_1.json`.
A checkpoint of manifest format 7, with an index of two pages before and after a DELETE, is in `indexes_1.tar.xz`.
One with metadata files is in `metadata_1.tar.xz`.
Parquet files with their index, which has the checksums of their blocks and bounds of each type, are in `indexed_files_1.tar.xz`.
The name and the content of a lease are in `lease_1.txt`.
A manifest that records a job's appends is in `manifest_appended_1.json`.
One with statements and created tables is in `manifest_retries_1.json`, and a SQL write's spec in `job_spec_write_once_1.json`.
One with the row counts of statements is in `manifest_row_counts_1.json`, and a result with them in `row_counts_result_1.json`.
One with the receipts of jobs is in `manifest_receipts_1.json`, and the file of an audited operation in `operation_1.json`.
The spec of a restricted SQL job, a `query` grant, and that job as it is forwarded to its owner are in `query_level_1.jsonl`.
The spec of a job that may repeat its appends is in `job_spec_rerun_1.json`, and that of a CSV export in `job_spec_csv_1.json`.
One with the login of its submitter is in `job_spec_login_1.json`.
Named objects of Scala jobs are in `jvm_objects_1_<Scala version>.tar.xz` (`tests/integration/scala/test_frozen.py`).
The definition of a streaming table is in `streaming_table_1.json`.
Its position in its files is in `file_tracks_1.json`.
A table with problems, Kafka IDs and an encrypted password is in `streaming_table_kafka_1.json`, with its key file.
An unconfirmed upkeep entry of a manifest, and the schedule of a materialized view, are in `upkeep_1.json`.
The saved end of a driver's logs is in `driver_log_1.json`.
The saved list of a context's streams is in `stream_report_1.json`, and their RPCs are in `stream_requests_1.txt`.
The queries, uploads and accelerator columns that a driver records for its standby are in `recorded_queries_1.json`.
The configuration of a load job is in `load_job_1.json`, and that of an appended archive in `load_job_2.json`.
Context settings whose launch settings take effect are in `context_settings_2.json`.
Those with replicas and a master that a server has chosen are in `context_settings_3.json`.
A schema that only adds tables or nullable columns has an export with such rows: `export_<revision>.jsonl`.
That of 0007 has the documents of job profiles, and `collect_profile_1.txt` has the RPC that stores one.
That of 0008 has the documents of schedules, and that of 0009 an incarnation and a context's last commit.
That of 0010 has a query that a replica is running, and that of 0011 a context that has moved to a domain.
A profile whose queries have operators is in `profile_operators_1.txt`.
"""

from __future__ import annotations

import tarfile
from dataclasses import dataclass
from pathlib import Path

FOLDER = Path(__file__).parent
MADE_AT = "/tmp/jobserver"
"""Where the cluster of a sample was. Of the paths that it stored only those in `settings.yaml` matter to a copy."""


@dataclass(frozen=True, slots=True)
class Sample:
    """What one release stored, and in which formats."""

    release: str
    manifest: int
    schema: str

    @property
    def file(self) -> Path:
        return FOLDER / f"{self.release}.tar.xz"

    def unpack(self, folder: Path) -> None:
        """Makes a copy in that folder; its `settings.yaml` then names the copy."""
        with tarfile.open(self.file) as archive:
            archive.extractall(folder)
        settings = folder / "settings.yaml"
        settings.write_text(settings.read_text().replace(MADE_AT, str(folder)))


SAMPLES = (Sample("190e955", manifest=3, schema="0003"),)
"""Oldest first."""
