// The jobs of `jobserver drill --workload scala`. `scala_workload.py` has their expected results.
// Each element gets a random token in the task that computes it, so an RDD that was computed again has different elements.
package drill

import com.typesafe.config.Config
import org.apache.spark.{HashPartitioner, SparkContext}
import org.apache.spark.rdd.RDD
import org.apache.spark.storage.StorageLevel
import org.scalactic.{Every, Good, Or}
import scala.util.Random
import spark.jobserver.{NamedRDD, RDDPersister}
import spark.jobserver.api.{JobEnvironment, SparkJob, ValidationProblem}

case class Row(id: Int, amount: Int, token: Int)

case class Entry(number: Int, token: Int, jobId: String)

/** The named RDDs of one job. All have integer keys. */
final class Rdds(runtime: JobEnvironment) {
  def get[V](name: String): RDD[(Int, V)] =
    runtime.namedObjects.get[NamedRDD[(Int, V)]](name).getOrElse(sys.error(s"named RDD '$name' is missing")).rdd

  def update[V](name: String)(rdd: => RDD[(Int, V)]): RDD[(Int, V)] = {
    implicit val persister: RDDPersister[(Int, V)] = new RDDPersister[(Int, V)]
    runtime.namedObjects.update(name, NamedRDD(rdd, forceComputation = true, StorageLevel.MEMORY_ONLY)).rdd
  }
}

abstract class DrillJob extends SparkJob {
  type JobData = Config
  type JobOutput = Any

  def validate(sc: SparkContext, runtime: JobEnvironment, config: Config): Config Or Every[ValidationProblem] =
    Good(config)

  /** The number of partitions of the RDD's hash partitioner; 0 if it has none. */
  protected def hashPartitions(rdd: RDD[_]): Int =
    rdd.partitioner.collect { case hash: HashPartitioner => hash.numPartitions }.getOrElse(0)

  /** A hash code that depends on every field of the rows and on their order. */
  protected def fingerprint(rows: Seq[Row]): Int = rows.toList.hashCode
}

/** Creates the rows and the empty RDD of updates. Returns the fingerprint of each part of the rows. */
object Build extends DrillJob {
  def runJob(sc: SparkContext, runtime: JobEnvironment, config: Config): Any = {
    val (rdds, parts) = (new Rdds(runtime), config.getInt("parts"))
    val partitioner = new HashPartitioner(parts)
    rdds.update("drill_updates")(sc.emptyRDD[(Int, Entry)].partitionBy(partitioner))
    val rows = rdds.update("drill_rows") {
      val ids = sc.parallelize(0 until config.getInt("rows"), 2)
      ids.map(id => (id % parts, Row(id, id * id % 1009, Random.nextInt()))).partitionBy(partitioner)
    }
    (0 until parts).map(part => fingerprint(rows.lookup(part)))
  }
}

/** Reads one part of the rows. `lookup` reads only the partition that the partitioner names. */
object Query extends DrillJob {
  def runJob(sc: SparkContext, runtime: JobEnvironment, config: Config): Any = {
    val rdd = new Rdds(runtime).get[Row]("drill_rows")
    val rows = rdd.lookup(config.getInt("part"))
    Map(
      "count" -> rows.size,
      "sum" -> rows.map(_.amount).sum,
      "fingerprint" -> fingerprint(rows),
      "hash_partitions" -> hashPartitions(rdd)
    )
  }
}

/** Returns its number after a delay, so that faults hit running jobs. */
object Echo extends DrillJob {
  def runJob(sc: SparkContext, runtime: JobEnvironment, config: Config): Any = {
    Thread.sleep(300)
    config.getInt("number")
  }
}

/**
 * Appends its number, keyed by position, unless an earlier attempt of the same job has done so. Returns the stored element.
 *
 * `union` keeps the order and the partitioner but never restores them, so a later update cannot hide their loss.
 */
object Update extends DrillJob {
  def runJob(sc: SparkContext, runtime: JobEnvironment, config: Config): Any = {
    val (rdds, number, jobId) = (new Rdds(runtime), config.getInt("number"), runtime.jobId)
    val stored = rdds.update("drill_updates") {
      val previous = rdds.get[Entry]("drill_updates")
      val jobIds = previous.map(_._2.jobId).collect()
      if (jobIds.contains(jobId)) previous
      else {
        val added = sc.parallelize(Seq(jobIds.length), 1).map((_, Entry(number, Random.nextInt(), jobId)))
        previous.union(added.partitionBy(new HashPartitioner(previous.getNumPartitions)))
      }
    }
    val (position, entry) = stored.filter(_._2.jobId == jobId).collect().head
    Map("position" -> position, "number" -> entry.number, "token" -> entry.token)
  }
}

/** Replaces a named RDD with one that holds its number, and reads the number back. */
object Rewrite extends DrillJob {
  def runJob(sc: SparkContext, runtime: JobEnvironment, config: Config): Any = {
    val entry = Entry(config.getInt("number"), 0, runtime.jobId)
    new Rdds(runtime).update("drill_latest")(sc.parallelize(Seq(0 -> entry), 1)).first()._2.number
  }
}

/** Returns what the updates and rewrites have stored. */
object Read extends DrillJob {
  def runJob(sc: SparkContext, runtime: JobEnvironment, config: Config): Any = {
    val rdds = new Rdds(runtime)
    val updates = rdds.get[Entry]("drill_updates")
    val partitions = updates.glom().collect().toSeq.map(_.toSeq)
    Map(
      "updates" -> partitions.flatten.map(_._2.number),
      "latest" -> (if (config.getBoolean("latest")) rdds.get[Entry]("drill_latest").first()._2.number else null),
      "hash_partitions" -> hashPartitions(updates),
      "partitions" -> partitions.map(_.map { case (position, entry) =>
        Map("position" -> position, "number" -> entry.number, "token" -> entry.token)
      })
    )
  }
}
