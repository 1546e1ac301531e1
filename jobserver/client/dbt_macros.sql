{#
  Lets dbt-spark merge into the job server's stored tables, take snapshots in them, replace them atomically, and enforce contracts.
  Copy this file into the macros folder of your dbt project. Models with another format or a layout keep dbt-spark's behavior.
#}

{% macro jobserver_is_stored() %}
  {% for option in ['partition_by', 'clustered_by', 'location_root', 'options'] if config.get(option) %}
    {{ return(false) }}
  {% endfor %}
  {{ return(config.get('file_format') in [none, 'jobserver'] and model['language'] == 'sql') }}
{% endmacro %}

{# dbt-spark would drop the old table first. #}
{% macro jobserver_replace_table() %}
  {% set old, relation = load_relation(this), this.incorporate(type='table') %}
  {{ run_hooks(pre_hooks) }}
  {% if old is not none and old.is_view %}
    {% do adapter.drop_relation(old) %}
  {% endif %}
  {% call statement('main') %}
    {{ create_table_as(false, relation, compiled_code) | replace('create table', 'create or replace table', 1) }}
  {% endcall %}
  {% do apply_grants(relation, config.get('grants'), should_revoke(old, full_refresh_mode=true)) %}
  {% do persist_docs(relation, model) %}
  {% do persist_constraints(relation, model) %}
  {{ run_hooks(post_hooks) }}
  {{ return({'relations': [relation]}) }}
{% endmacro %}

{% materialization table, adapter='spark', supported_languages=['sql', 'python'] %}
  {{ return(jobserver_replace_table() if jobserver_is_stored() else dbt.materialization_table_spark()) }}
{% endmaterialization %}

{% materialization incremental, adapter='spark', supported_languages=['sql', 'python'] %}
  {% set replaces = jobserver_is_stored() and should_full_refresh() %}
  {{ return(jobserver_replace_table() if replaces else dbt.materialization_incremental_spark()) }}
{% endmaterialization %}

{# dbt's generic snapshot needs only MERGE, and does not check the format. It expects the model to have the key `database`. #}
{% materialization snapshot, adapter='spark' %}
  {% do model.setdefault('database', none) %}
  {{ return(dbt.materialization_snapshot_default() if jobserver_is_stored() else dbt.materialization_snapshot_spark()) }}
{% endmaterialization %}

{# dbt's snapshot expects columns, but dbt-spark returns the rows of DESCRIBE. A deletion's record would then have only nulls. #}
{% macro get_list_of_column_names(columns) %}
  {% set is_description = 'col_name' in (columns.column_names or []) %}
  {{ return(columns | map(attribute='col_name' if is_description else 'name') | list) }}
{% endmacro %}

{# dbt-spark would skip the comments without a message, except in lake formats. #}
{% macro spark__alter_column_comment(relation, column_dict) %}
  {% for name, column in column_dict.items() %}
    {% set comment = column.description | replace('\\', '\\\\') | replace("'", "\\'") %}
    {% do run_query('alter table ' ~ relation ~ ' alter column ' ~ adapter.quote(name) ~ " comment '" ~ comment ~ "'") %}
  {% endfor %}
{% endmacro %}

{# dbt-spark would skip the checks of columns, and all constraints of a model whose file_format is jobserver. #}
{% macro spark__persist_constraints(relation, model) %}
  {% if config.get('file_format') not in [none, 'jobserver'] %}
    {% do dbt.spark__persist_constraints(relation, model) %}
  {% elif config.get('contract').enforced %}
    {% for owner in [model] + model.columns.values() | list %}
      {% for constraint in owner.constraints %}
        {% if constraint.type == 'check' %}
          {% set name = constraint.name or owner.name ~ '_check_' ~ local_md5(constraint.expression)[:7] %}
          {% do run_query('alter table ' ~ relation ~ ' add constraint ' ~ adapter.quote(name) ~ ' check (' ~ constraint.expression ~ ')') %}
        {% elif constraint.type == 'not_null' %}
          {% for column in constraint.columns or [owner.name] %}
            {% do run_query('alter table ' ~ relation ~ ' alter column ' ~ adapter.quote(column) ~ ' set not null') %}
          {% endfor %}
        {% else %}
          {% do exceptions.warn(relation ~ ' has no ' ~ constraint.type ~ ' constraint, because stored tables have only check and not_null.') %}
        {% endif %}
      {% endfor %}
    {% endfor %}
  {% endif %}
{% endmacro %}

{% macro dbt_spark_validate_get_file_format(format) %}
  {{ return(format if format == 'jobserver' else dbt.dbt_spark_validate_get_file_format(format)) }}
{% endmacro %}

{% macro dbt_spark_validate_get_incremental_strategy(strategy, format) %}
  {% set merges = strategy == 'merge' and jobserver_is_stored() %}
  {{ return(strategy if merges else dbt.dbt_spark_validate_get_incremental_strategy(strategy, format)) }}
{% endmacro %}
