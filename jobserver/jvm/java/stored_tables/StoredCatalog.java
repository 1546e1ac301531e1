/* Spark's own session catalog, extended by the named DataFrames and the tables in the manifest. Plugins delegate to it. */
package jobserver;

import org.apache.spark.sql.catalyst.analysis.NoSuchTableException;
import java.util.Arrays;
import java.util.Collections;
import java.util.Locale;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.catalyst.analysis.TableAlreadyExistsException;
import org.apache.spark.sql.connector.catalog.CatalogExtension;
import org.apache.spark.sql.connector.catalog.Identifier;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.execution.datasources.v2.V2SessionCatalog;
import scala.Option;

final class StoredCatalog extends V2SessionCatalog {
    /** Marks an analysis by which `spark.catalog` finds the type of a name. It gets a named DataFrame as a view. */
    static final Object ONLY_DESCRIBES = new Object();

    private final NamedTables.Lookup lookup;
    private final SparkSession session;

    private StoredCatalog(NamedTables.Lookup lookup, SparkSession session) {
        super(lookup.catalog);
        this.lookup = lookup;
        this.session = session;
    }

    /** Idempotent. */
    static void install(NamedTables.Lookup lookup, SparkSession session) {
        Object catalogs = Plans.stateOf(session).catalogManager();
        synchronized (catalogs) {
            if (SparkInternals.SESSION_CATALOG.get(catalogs).getClass() != V2SessionCatalog.class) {
                return;
            }
            StoredCatalog catalog = new StoredCatalog(lookup, session);
            SparkInternals.SESSION_CATALOG.set(catalogs, catalog);
            Object plugin = SessionParts.orNull(
                    ((scala.collection.Map) SparkInternals.CATALOGS.get(catalogs)).get(NamedTables.CATALOG));
            if (plugin instanceof CatalogExtension) {
                ((CatalogExtension) plugin).setDelegateCatalog(catalog);
            }
        }
    }

    public Table loadTable(Identifier name) {
        if (name.namespace().length == 2) {
            return ForeignReads.resolve(this.lookup, name, new V2SessionCatalog(this.lookup.catalog));
        }
        NamedRelation found = this.find(name);
        Table information = found == null ? InformationSchema.find(this.lookup, name) : null;
        if (information != null) {
            return information;
        }
        boolean onlyDescribes = found != null && this.lookup.names.responses().containsKey(ONLY_DESCRIBES);
        if ((onlyDescribes || found != null && TableCreation.isDescribing())
                && TableCreation.leftOver(this.lookup, found.description) != null) {
            // An earlier attempt of this job may have filled the table only in part, so the retry must not skip that
            // work.
            throw Errors.rethrow(new NoSuchTableException(found.description.schema, found.description.name));
        }
        boolean asListed = found == null || onlyDescribes && !found.description.isTable;
        return asListed ? super.loadTable(name) : (Table) new StoredTable(found, false);
    }

    public Table loadTable(Identifier name, String version) {
        TableDescription found = this.withHistory(name);
        return found == null
                ? super.loadTable(name, version)
                : (Table) new TimeTravel(this.lookup, found, version, false);
    }

    public Table loadTable(Identifier name, long timestamp) {
        TableDescription found = this.withHistory(name);
        return found == null
                ? super.loadTable(name, timestamp)
                : (Table) new TimeTravel(this.lookup, found, Long.toString(timestamp), true);
    }

    /** Nothing of another context's table is kept between queries, so REFRESH TABLE has nothing to do. */
    public void invalidateTable(Identifier name) {
        if (name.namespace().length != 2) {
            super.invalidateTable(name);
        }
    }

    /** Null unless the name is that of a stored table or a named DataFrame. */
    private TableDescription withHistory(Identifier name) {
        if (name.namespace().length == 2) {
            throw Errors.refuse("[UNSUPPORTED_FEATURE.TIME_TRAVEL] " + this.loadTable(name)
                    + " belongs to another context, so only its current version can be read.");
        }
        return name.namespace().length == 1 ? this.lookup.find(name.namespace()[0], name.name()) : null;
    }

    public Table alterTable(Identifier name, org.apache.spark.sql.connector.catalog.TableChange... changes) {
        NamedRelation found = this.find(name);
        if (found == null) {
            return super.alterTable(name, changes);
        }
        new TableAlteration(found, Arrays.asList(changes), Collections.emptyMap()).run();
        return null; // Spark does not use the result
    }

    public void renameTable(Identifier name, Identifier newName) {
        NamedRelation found = this.find(name);
        if (found == null) {
            super.renameTable(name, newName);
            return;
        }
        String schema =
                String.join(".", newName.namespace()).toLowerCase(Locale.ROOT).replaceFirst("^spark_catalog\\.", "");
        TableCreation.checkName(this.lookup, schema, newName.name());
        if (this.lookup.catalog.tableExists(new TableIdentifier(newName.name(), Option.apply(schema)))) {
            throw Errors.rethrow(new TableAlreadyExistsException(schema, newName.name()));
        }
        this.lookup.tables().dropHidden(found.description);
        new TableEdit(found, "RENAME")
                .with("schema", schema)
                .with("name", TableDescription.keyOf(schema, newName.name()))
                .run();
    }

    private NamedRelation find(Identifier name) {
        TableDescription found =
                name.namespace().length == 1 ? this.lookup.find(name.namespace()[0], name.name()) : null;
        return found == null ? null : NamedRelation.forReading(this.lookup, this.session, found);
    }
}
