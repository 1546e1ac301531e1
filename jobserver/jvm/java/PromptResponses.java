/*
 * Turns off Nagle's algorithm on Py4J's new connections. Py4J writes a response in pieces of 8 KiB, and the kernel would otherwise
 * hold back the last piece until Python's delayed acknowledgement, which takes 40 ms.
 */
package jobserver;

import java.net.SocketException;
import py4j.DefaultGatewayServerListener;
import py4j.Py4JJavaServer;
import py4j.Py4JServerConnection;

public final class PromptResponses extends DefaultGatewayServerListener {
    public static void install(Py4JJavaServer server) {
        server.addListener(new PromptResponses());
    }

    public void connectionStarted(Py4JServerConnection connection) {
        try {
            connection.getSocket().setTcpNoDelay(true);
        } catch (SocketException closed) {
            // Python has already closed the connection.
        }
    }
}
