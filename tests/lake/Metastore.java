/* Hive's metastore service on the loopback address. Hive's own main class listens on all addresses. */
import java.net.InetSocketAddress;
import org.apache.hadoop.hive.conf.HiveConf;
import org.apache.hadoop.hive.metastore.HiveMetaStore;
import org.apache.hadoop.hive.metastore.api.ThriftHiveMetastore;
import org.apache.thrift.server.TThreadPoolServer;
import org.apache.thrift.transport.TServerSocket;

public class Metastore {
    /** Arguments: the port and the warehouse directory. */
    public static void main(String[] arguments) throws Exception {
        HiveConf conf = new HiveConf();
        conf.set("hive.metastore.warehouse.dir", arguments[1]);
        conf.set("hive.metastore.schema.verification", "false");
        conf.set("datanucleus.schema.autoCreateAll", "true");
        HiveMetaStore.HMSHandler handler = new HiveMetaStore.HMSHandler("lake", conf);
        TServerSocket socket = new TServerSocket(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0])));
        TThreadPoolServer.Args options = new TThreadPoolServer.Args(socket);
        options.processor(new ThriftHiveMetastore.Processor(handler));
        new TThreadPoolServer(options).serve();
    }
}
