package org.apache.spark.sql.jobserver

import java.io.File
import java.nio.file.Files
import java.util.concurrent.{ExecutionException, TimeUnit}

import scala.util.Try

/** A temporary file that the engine writes. It counts toward the disk space of the tables. */
final class ScratchFile(copies: Copies) {

  /** Once this folder is gone, a canceled statement can no longer create the file. */
  private val folder = Files.createTempDirectory(copies.folder.toPath, "write").toFile
  val file = new File(folder, "result")
  val relativePath = s"${folder.getName}/${file.getName}"

  /** Runs the statement that writes the file. Cancels it if the disk has no room, or if this thread is interrupted. */
  def fill(statement: => Unit): Unit = {
    val running = copies.later(statement)
    try {
      while (!running.isDone) {
        Try(running.get(ScratchFile.PollMillis, TimeUnit.MILLISECONDS))
        if (!copies.occupy(folder, file.length)) throw Unsupported("the accelerator's disk has no room for its result")
      }
      running.get()
    } catch { case error: ExecutionException => throw error.getCause }
    finally running.cancel(true)
  }

  def delete(): Unit = {
    // The statement creates the file once, which may be between the first two deletions.
    Seq(file, folder, file).foreach(_.delete())
    copies.delete(folder)
  }
}

object ScratchFile {
  private val PollMillis = 50L
}
